package main

import (
	"bytes"
	"encoding/binary"
	"sort"
	"strconv"
	"time"
)

// kind is a method that can be called; encode returns the request for a value of size bytes.
type kind struct {
	method string
	stream bool
	encode func(number uint64, size int) []byte
}

var kinds = map[string]kind{
	"add_word":          {method: "/Example/AddWord", encode: addWord},
	"add_words":         {method: "/Example/AddWords", stream: true, encode: addWords},
	"get_words":         {method: "/Example/GetWords", encode: func(uint64, int) []byte { return nil }},
	"get_words_quorum":  {method: "/Example/GetWords", encode: func(uint64, int) []byte { return []byte{1<<3 | 0, 1} }},
	"echo":              {method: "/Echo/Unary", encode: addWord},
	"kv_put":            {method: "/kv.v1.KeyValue/Put", encode: etcdPut},
	"kv_get":            {method: "/kv.v1.KeyValue/Get", encode: etcdRange},
	"etcd_range":        {method: "/etcdserverpb.KV/Range", encode: etcdRange},
	"etcd_put":          {method: "/etcdserverpb.KV/Put", encode: etcdPut},
	"etcd_range_serial": {method: "/etcdserverpb.KV/Range", encode: func(uint64, int) []byte { return append(field(nil, 1, []byte("key")), 7<<3|0, 1) }},
}

func names() []string {
	var all []string
	for name := range kinds {
		all = append(all, name)
	}
	sort.Strings(all)
	return all
}

// firstValue keeps a run from repeating the values of a previous one: SQLite skips a write that changes no byte.
var firstValue = uint64(time.Now().UnixMicro())

// value is number, padded or cut to size bytes.
func value(number uint64, size int) []byte {
	digits := strconv.FormatUint(number, 10)
	if len(digits) >= size {
		return []byte(digits[len(digits)-size:])
	}
	return append(bytes.Repeat([]byte{'0'}, size-len(digits)), digits...)
}

// field appends a field of bytes to a message.
func field(message []byte, number int, value []byte) []byte {
	var length [binary.MaxVarintLen64]byte
	message = append(message, byte(number<<3|2))
	message = append(message, length[:binary.PutUvarint(length[:], uint64(len(value)))]...)
	return append(message, value...)
}

func addWord(number uint64, size int) []byte { return field(nil, 1, value(number, size)) }

func addWords(number uint64, size int) []byte {
	var message []byte
	for each := range batch {
		message = field(message, 1, value(number+uint64(each), size))
	}
	return message
}

// etcdRange reads one of the keys that etcdPut writes. By default, such a read is linearizable.
func etcdRange(number uint64, _ int) []byte { return field(nil, 1, value(number%1000, 8)) }

// etcdPut writes to one of a thousand keys, so that only the log grows.
func etcdPut(number uint64, size int) []byte {
	return field(field(nil, 1, value(number%1000, 8)), 2, value(firstValue+number, size))
}
