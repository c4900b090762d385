package netio

import (
	"context"
	"errors"
	"net"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

// Accept returns the next connection of l. It passes temporary errors to warn, and retries until ctx is
// done. Such an error usually means that the process is out of file descriptors until connections close.
func Accept(ctx context.Context, l net.Listener, retry backoff.Backoff, warn func(error)) (net.Conn, error) {
	for {
		nc, err := l.Accept()
		var temporary interface{ Temporary() bool }
		if err == nil || ctx.Err() != nil || !errors.As(err, &temporary) || !temporary.Temporary() {
			return nc, err
		}
		warn(err)
		if retry.Wait(ctx) != nil {
			return nil, err
		}
	}
}
