package remote

// If the leader's admin API is local, such as a Unix socket, a standby fetches the leader's status
// from its cluster port:
//
//	standby  status
//	leader   status 1234     followed by that many bytes
//
// A host that does not support the request answers "failed TEXT".

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

const (
	statusRequest  = "status"
	maxStatusBytes = 64 << 20
)

// errStatusSent ends a connection that has requested the status instead of a backend.
var errStatusSent = errors.New("status sent")

// sendStatus answers a statusRequest. It returns errStatusSent on success.
func (s *Server) sendStatus(nc net.Conn) error {
	status, err := s.cfg.Status()
	if err != nil {
		return errors.Join(err, writeLine(nc, "failed "+plaintext.Line(err.Error())))
	}
	if _, err := fmt.Fprintf(nc, "%s %d\n%s", statusRequest, len(status), status); err != nil {
		return err
	}
	return errStatusSent
}

// FetchStatus returns the result of ServerConfig.Status of the [Server] at address. A nil secure
// means plain TCP. It waits no longer than ctx lasts.
func FetchStatus(ctx context.Context, address string, secure *tls.Config) ([]byte, error) {
	nc, err := (&DialOptions{Address: address, TLS: secure, Silence: defaultSilence}).connect(ctx)
	if err != nil {
		return nil, err
	}
	defer closeNow(nc)
	stop := context.AfterFunc(ctx, func() { _ = closeNow(nc) })
	defer stop()
	status, err := requestStatus(nc)
	if err != nil && ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return status, err
}

func requestStatus(nc net.Conn) ([]byte, error) {
	if err := writeLine(nc, statusRequest); err != nil {
		return nil, err
	}
	line, err := readLine(nc)
	if err != nil {
		return nil, err
	}
	word, rest, _ := strings.Cut(line, " ")
	size, err := strconv.Atoi(rest)
	if word != statusRequest || err != nil || size < 0 || size > maxStatusBytes {
		return nil, errors.New("the host does not provide its status")
	}
	status := make([]byte, size)
	_, err = io.ReadFull(nc, status)
	return status, err
}
