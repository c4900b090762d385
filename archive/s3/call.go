package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

// call is the state of one call of the client library, which makes its requests one after another.
// The context carries it through the library to the [limiter].
type call struct {
	*deadline.Watchdog
	timeout time.Duration
	ctx     context.Context
	cancel  context.CancelCauseFunc // the library would retry an error of its transport

	data    []byte  // the body of the requests
	upload  *upload // the latest reader of data
	page    string  // the latest continuation token of a listing
	refusal string  // the latest reply, if that reports a request limit
}

type callKey struct{}

// newCall starts a call, which fails after timeout without progress. The caller must end it.
func newCall(ctx context.Context, timeout time.Duration) *call {
	c := &call{timeout: timeout}
	ctx, c.Watchdog = deadline.NewWatchdog(ctx, timeout)
	c.ctx, c.cancel = context.WithCancelCause(context.WithValue(ctx, callKey{}, c))
	c.Arm()
	return c
}

func (c *call) end() {
	c.Stop()
	c.upload.detach()
}

// request calls the client library.
type request func(context.Context, *call) error

// do makes a request, which fails after timeout without progress.
func do(ctx context.Context, timeout time.Duration, r request) error {
	c := newCall(ctx, timeout)
	defer c.end()
	return c.explain(r(c.ctx, c))
}

// explain replaces the misleading errors of a call: the "context canceled" that a timeout causes, and
// the end of file that decoders take for a truncated, and so corrupt, object.
func (c *call) explain(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(context.Cause(c.ctx), errUnavailable):
		err = fmt.Errorf("%w: %w", errUnavailable, context.DeadlineExceeded)
	case c.Expired():
		err = fmt.Errorf("no progress for %v: %w", c.timeout, context.DeadlineExceeded)
	case errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, io.EOF):
		err = errors.New("the connection was closed before the end of the reply")
	}
	if c.refusal != "" {
		return fmt.Errorf("%s: %w", c.refusal, err)
	}
	return err
}

// notePage counts the request for another page of a listing as progress. A page can be empty, because
// a versioned bucket skips only so many delete markers per request.
func (c *call) notePage(r *http.Request) {
	if page := r.URL.Query().Get("continuation-token"); page != c.page {
		c.page = page
		deadline.Report(c.ctx)
	}
}

// keepBody closes the body of r, after reading it unless the call has its data already.
func (c *call) keepBody(r *http.Request) (err error) {
	if r.Body == nil {
		return nil
	}
	defer r.Body.Close()
	if c.data == nil {
		c.data, err = io.ReadAll(r.Body)
	}
	return err
}

// withBody returns r with an unread body.
func (c *call) withBody(r *http.Request) *http.Request {
	if r.Body == nil {
		return r
	}
	c.upload.detach()
	c.upload = &upload{data: bytes.NewReader(c.data), watchdog: c.Watchdog}
	attempt := *r
	attempt.Body = io.NopCloser(c.upload)
	return &attempt
}

// upload is a request body that counts each read as progress.
type upload struct {
	watchdog *deadline.Watchdog

	mu   sync.Mutex // the HTTP transport may still be reading after an early reply
	data *bytes.Reader
}

func (u *upload) Read(p []byte) (int, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.data.Len() > 0 {
		u.watchdog.Arm()
	}
	return u.data.Read(p)
}

// detach ends all access to the buffer, so that it can be reused. u may be nil.
func (u *upload) detach() {
	if u == nil {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.data.Reset(nil)
}
