package main

import (
	"encoding/base64"
	"encoding/hex"
	"flag"
	"math/rand"
	"time"

	"golang.org/x/net/http2/hpack"
)

var (
	authorization = flag.String("authorization", "", "the authorization metadata of each call; not for streams")
	realMetadata  = flag.Bool("metadata", false, "send a new request id and traceparent with each call, and by default a fixed token of 400 bytes; not for streams")

	token = "Bearer " + base64.RawURLEncoding.EncodeToString(randomBytes(300))
)

func init() { rand.Seed(time.Now().UnixNano()) }

func randomBytes(count int) []byte {
	data := make([]byte, count)
	rand.Read(data)
	return data
}

// metadata returns the metadata of the next call. Its order varies, since grpc-go iterates over a map.
func metadata() []hpack.HeaderField {
	var fields []hpack.HeaderField
	if *authorization != "" {
		fields = append(fields, hpack.HeaderField{Name: "authorization", Value: *authorization})
	} else if *realMetadata {
		fields = append(fields, hpack.HeaderField{Name: "authorization", Value: token})
	}
	if *realMetadata {
		digits := hex.EncodeToString(randomBytes(40))
		fields = append(fields,
			hpack.HeaderField{Name: "raft-request-id", Value: digits[:32]},
			hpack.HeaderField{Name: "traceparent", Value: "00-" + digits[32:64] + "-" + digits[64:] + "-01"})
		rand.Shuffle(len(fields), func(a, b int) { fields[a], fields[b] = fields[b], fields[a] })
	}
	return fields
}
