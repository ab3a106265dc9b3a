package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// CredentialsFromEnvironment uses the secret in RAFT_TLS_SECRET_FILE, or plaintext if that is not set.
func CredentialsFromEnvironment() (credentials.TransportCredentials, error) {
	file, isSet := os.LookupEnv("RAFT_TLS_SECRET_FILE")
	if !isSet {
		return insecure.NewCredentials(), nil
	}
	secret, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("RAFT_TLS_SECRET_FILE: %w", err)
	}
	// During a rotation, the file has two secrets. This presents the first, and trusts both.
	identity, err := tls.X509KeyPair(secret, secret)
	if err != nil {
		return nil, fmt.Errorf("%s is not a secret of raftadmin: %w", file, err)
	}
	trusted := x509.NewCertPool()
	trusted.AppendCertsFromPEM(secret)
	config := &tls.Config{Certificates: []tls.Certificate{identity}, RootCAs: trusted, ServerName: "pyraft-lite.invalid"}
	return credentials.NewTLS(config), nil
}
