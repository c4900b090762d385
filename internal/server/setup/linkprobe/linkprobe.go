// Package linkprobe checks that full-sized packets reach the cluster port of a host. A link with a wrong MTU
// passes new connections and heartbeats, and fails only when a takeover needs it.
//
// The probe is a padded line, without TLS. The host closes the connection when the first packet arrives.
package linkprobe

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"time"
)

// Line is the first line of a probe. It has the length of a TLS record header.
const Line = "probe"

// size fills a jumbo frame.
const size = 9000

// Send probes the link of a new connection. It returns an error only if the host has not reacted in time.
func Send(nc net.Conn, timeout time.Duration) error {
	payload := make([]byte, size)
	copy(payload, Line+"\n")
	err := nc.SetDeadline(time.Now().Add(timeout))
	if err == nil {
		_, err = nc.Write(payload)
	}
	if err == nil {
		_, err = io.CopyN(io.Discard, nc, 1)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	return nil
}

// Caused reports whether err is the failure of a TLS handshake that has received a probe.
func Caused(err error) bool {
	header, ok := errors.AsType[tls.RecordHeaderError](err)
	return ok && string(header.RecordHeader[:]) == Line
}
