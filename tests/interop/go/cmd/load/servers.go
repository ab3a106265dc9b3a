package main

import (
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// redial is the time before the next attempt to connect to an unreachable server.
const redial = 10 * time.Millisecond

// turn is the index of the server that is called now.
type turn struct{ count, current int32 }

func (t *turn) now() int32 { return atomic.LoadInt32(&t.current) }

// leave selects the next server, unless another caller has already done so or the server is only overloaded.
func (t *turn) leave(server int32, err error) {
	if status.Code(err) != codes.ResourceExhausted {
		atomic.CompareAndSwapInt32(&t.current, server, (server+1)%t.count)
	}
}

// server connects to an address, and again when the connection has ended.
type server struct {
	address string

	sync.Mutex
	link    *link
	dialing bool
	waiting []*call
	retry   time.Time
}

func newServer(address string) *server {
	s := &server{address: address, dialing: true}
	go s.dial()
	return s
}

func (s *server) call(c *call) {
	s.Lock()
	if s.link != nil && s.link.call(c) {
		s.Unlock()
		return
	}
	s.link = nil
	if !s.dialing && time.Now().Before(s.retry) {
		s.Unlock()
		c.done(errLost)
		return
	}
	s.waiting = append(s.waiting, c)
	if !s.dialing {
		s.dialing = true
		go s.dial()
	}
	s.Unlock()
}

func (s *server) dial() {
	link, err := dial(s.address)
	s.Lock()
	s.link, s.dialing = link, false
	waiting := s.waiting
	s.waiting = nil
	if err != nil {
		s.retry = time.Now().Add(redial)
	}
	s.Unlock()
	for _, c := range waiting {
		if err == nil && !link.call(c) {
			err = errLost
		}
		if err != nil {
			c.done(err)
		}
	}
}

// servers holds the connections to each server.
type servers struct {
	turn
	connections [][]*server
}

func connect(o options) *servers {
	all := &servers{count: int32(len(o.targets))}
	for _, target := range o.targets {
		var connections []*server
		for each := 0; each < o.connections; each++ {
			connections = append(connections, newServer(target))
		}
		all.connections = append(all.connections, connections)
	}
	return all
}

// call calls the current server; after a failure the next server becomes the current one.
func (s *servers) call(caller uint64, kind kind, message []byte, done func(error)) {
	number := s.now()
	connections := s.connections[number]
	connections[caller%uint64(len(connections))].call(&call{
		method: kind.method, message: framed(message), due: time.Now().Add(callTimeout),
		done: func(err error) {
			if err != nil {
				s.leave(number, err)
			}
			done(err)
		},
	})
}
