// Package pb holds the code that tests/interop/go/build generates from proto/example.proto.
package pb
