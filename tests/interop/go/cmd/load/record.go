package main

import (
	"math"
	"slices"
	"sort"
	"sync"
	"time"
)

// record collects the result of every call.
type record struct {
	sync.Mutex
	begun       time.Time
	latencies   []time.Duration
	failedAfter []time.Duration
	answers     []answer
	failures    map[string]int
}

// answer is a response: the time since the start of the run and the number of values it acknowledges.
type answer struct {
	at     time.Duration
	values int
}

// newRecord returns a record with memory reserved for a number of calls.
func newRecord(calls int) *record {
	return &record{
		latencies: make([]time.Duration, 0, calls), failedAfter: make([]time.Duration, 0, calls),
		answers: make([]answer, 0, calls), failures: map[string]int{}, begun: time.Now(),
	}
}

func (r *record) answered(began time.Time, values int) {
	now := time.Now()
	if now.Before(r.begun) { // The warmup is not over.
		return
	}
	r.Lock()
	defer r.Unlock()
	r.latencies = append(r.latencies, now.Sub(began))
	r.answers = append(r.answers, answer{now.Sub(r.begun), values})
}

func (r *record) failed(began time.Time, reason string) {
	now := time.Now()
	r.Lock()
	defer r.Unlock()
	r.failedAfter = append(r.failedAfter, now.Sub(began))
	r.failures[reason]++
}

// summary is the printed result. A gap is a time without a response: its start, counted from the start of the run, and
// its length. The longest gaps come first.
type summary struct {
	Began     float64        `json:"began_unix_seconds"`
	Values    int            `json:"values"`
	PerSecond float64        `json:"per_second"`
	P50       float64        `json:"p50_ms"`
	P99       float64        `json:"p99_ms"`
	Gaps      [][2]float64   `json:"gaps_ms"`
	Failures  map[string]int `json:"failures"`
	FailedP99 float64        `json:"failed_p99_ms"`
}

// maxGaps is the number of gaps in a summary.
const maxGaps = 100

func (r *record) summary(duration time.Duration) summary {
	r.Lock()
	defer r.Unlock()
	s := summary{Began: float64(r.begun.UnixNano()) / float64(time.Second), Failures: r.failures}
	sort.Slice(r.answers, func(i, j int) bool { return r.answers[i].at < r.answers[j].at })
	before := time.Duration(0)
	for _, answer := range r.answers {
		s.Gaps = append(s.Gaps, gap(before, answer.at))
		before = answer.at
		if answer.at <= duration { // Responses after the end do not count towards the rate.
			s.Values += answer.values
		}
	}
	s.Gaps = append(s.Gaps, gap(before, duration))
	sort.Slice(s.Gaps, func(i, j int) bool { return s.Gaps[i][1] > s.Gaps[j][1] })
	if len(s.Gaps) > maxGaps {
		s.Gaps = s.Gaps[:maxGaps]
	}
	s.PerSecond = float64(s.Values) / duration.Seconds()
	s.P50, s.P99 = quantile(r.latencies, 0.5), quantile(r.latencies, 0.99)
	s.FailedP99 = quantile(r.failedAfter, 0.99)
	return s
}

func gap(from, to time.Duration) [2]float64 {
	return [2]float64{milliseconds(from), math.Max(0, milliseconds(to-from))}
}

// quantile returns a quantile in milliseconds, 0 if there are no durations.
func quantile(durations []time.Duration, part float64) float64 {
	if len(durations) == 0 {
		return 0
	}
	slices.Sort(durations)
	return milliseconds(durations[int(part*float64(len(durations)-1))])
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
