package remote

// The servers of a cluster ask each other questions, whose contents are opaque to this package:
//
//	caller  ask QUESTION
//	host    answer ANSWER    another protocol may follow
//
// A host that does not support the request answers "failed TEXT".

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/release"
)

const askPrefix, answerPrefix = "ask ", "answer "

// handoff ends a handshake that requests no backend. serve, unless it is nil, gets the connection.
type handoff struct{ serve func(net.Conn) }

func (*handoff) Error() string { return "the connection requests no backend" }

// handOff sends reply, and returns a *handoff on success.
func handOff(nc net.Conn, reply string, serve func(net.Conn)) error {
	if err := errors.Join(writeLine(nc, reply), nc.SetDeadline(time.Time{})); err != nil {
		return err
	}
	return &handoff{serve}
}

func (s *Server) answer(nc net.Conn, question string) error {
	answer, serve := s.cfg.Answer(s.ctx, question)
	return handOff(nc, answerPrefix+answer, serve)
}

// Ask returns the result of ServerConfig.Answer of the [Server] at address, and the connection. The
// error is a [*release.TooOldError] if the host answers no questions.
func Ask(ctx context.Context, address string, secure *tls.Config, question string) (string, net.Conn, error) {
	reply, nc, err := exchange(ctx, address, secure, askPrefix+question)
	if err != nil {
		return "", nil, err
	}
	if answer, ok := strings.CutPrefix(reply, answerPrefix); ok {
		return answer, nc, nil
	}
	_ = closeNow(nc)
	if strings.HasPrefix(reply, "failed ") {
		return "", nil, &release.TooOldError{Host: "host " + address}
	}
	return "", nil, errors.New(address + " is not a cluster port")
}

// exchange connects, sends one line and reads the reply. A nil secure means plain TCP. ctx applies until
// it returns.
func exchange(ctx context.Context, address string, secure *tls.Config, line string) (string, net.Conn, error) {
	nc, err := (&DialOptions{Address: address, TLS: secure, Silence: defaultSilence}).connect(ctx)
	if err != nil {
		return "", nil, err
	}
	var reply string
	stop := context.AfterFunc(ctx, func() { _ = closeNow(nc) })
	if err = writeLine(nc, line); err == nil {
		reply, err = readLine(nc)
	}
	if !stop() {
		err = ctx.Err()
	} else if err == nil {
		err = nc.SetDeadline(time.Time{})
	}
	if err != nil {
		_ = closeNow(nc)
		return "", nil, err
	}
	return reply, nc, nil
}
