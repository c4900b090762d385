package zeoclient

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/text/legacy"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// storage.Classify treats the exported error types of this file as failures: a mirror degrades the
// backend that returns one.

// DisconnectedError reports that there is no connection to the server, or that
// the connection was lost during the call.
type DisconnectedError struct {
	Server string // the server's address, or all addresses if none was reachable
	Err    error  // the cause
}

func (e *DisconnectedError) Error() string {
	return fmt.Sprintf("zeo server %s: not connected: %v", e.Server, e.Err)
}

// Unwrap returns the cause, unless the cause on its own would not be classified
// as a storage failure. For example, a server that comes back read-only counts
// as a failure of a storage that was opened for writing.
func (e *DisconnectedError) Unwrap() error {
	if e.Err == nil || storage.Classify(e.Err) != storage.ClassFailure {
		return nil
	}
	return e.Err
}

// ProtocolError reports that the server violated the protocol. The client
// closes the connection.
type ProtocolError struct {
	Server string
	Reason string
	Err    error // the decoding error, if any
}

func (e *ProtocolError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("zeo server %s: protocol violation: %s", e.Server, e.Reason)
	}
	return fmt.Sprintf("zeo server %s: protocol violation: %s: %v", e.Server, e.Reason, e.Err)
}

// Unwrap returns the decoding error, if any.
func (e *ProtocolError) Unwrap() error { return e.Err }

// TimeoutError reports that the server did not reply to a call in time.
type TimeoutError struct {
	Server string
	Call   string
	After  time.Duration
}

func (e *TimeoutError) Error() string {
	return fmt.Sprintf("zeo server %s: no reply to %s after %v", e.Server, e.Call, e.After)
}

// Timeout returns true, following the convention of net.Error.
func (e *TimeoutError) Timeout() bool { return true }

// ServerError is a server exception that indicates a failure of the server
// itself rather than a condition of the data.
type ServerError struct {
	Server string
	Call   string
	Class  string // the exception's class, as a dotted path
	State  string // the exception's state, in Python-like notation
}

func (e *ServerError) Error() string {
	return fmt.Sprintf("zeo server %s: %s raised %s%s", e.Server, e.Call, e.Class, e.State)
}

// BehindError reports that a server's last transaction is older than one
// reported earlier by this server or by another server of the same storage. The
// server has lost transactions or serves a different database.
type BehindError struct {
	Server string
	Last   storage.TID // the last tid that the server reports now
	Seen   storage.TID // the last tid that was reported earlier
}

func (e *BehindError) Error() string {
	return fmt.Sprintf("zeo server %s is behind: its last transaction is %v, but %v was seen earlier",
		e.Server, e.Last, e.Seen)
}

// exceptionError is a server exception that has yet to be converted into an error of the storage
// contract.
type exceptionError struct{ exc *zeowire.Exception }

func (e *exceptionError) Error() string { return e.exc.Error() }

// violation reports a malformed message. The connection converts it into a *ProtocolError.
type violation string

func (v violation) Error() string { return string(v) }

// mapError is the default conversion of a call's error into one of the storage contract.
func (c *conn) mapError(name string, err error) error {
	e, ok := errors.AsType[*exceptionError](err)
	if !ok {
		return err
	}
	if e.exc.Class == zeowire.ClassUnsupported && legacy.PackedWhileRead(e.exc.State().String()) {
		return loadhint.ErrPacked
	}
	if c.tap != nil {
		return e.exc
	}
	if e.exc.Class == zeowire.ClassReadOnly {
		return &storage.ReadOnlyError{Storage: c.server, Reason: "the server rejects writes"}
	}
	failure := &ServerError{Server: c.server, Call: name, Class: e.exc.Class, State: e.exc.State().String()}
	if e.exc.Class == zeowire.ClassStorage && legacy.PackedView(failure.State) {
		return packedViewError{failure}
	}
	return failure
}

// packedViewError reports that a pack has passed a historical view. It also matches the error that
// [storage.View] documents for that.
type packedViewError struct{ *ServerError }

func (e packedViewError) Unwrap() []error {
	return []error{e.ServerError, &storage.ReadConflictError{}}
}

// asException returns the server exception in err if it has one of the given classes.
func asException(err error, classes ...string) (*zeowire.Exception, bool) {
	if e, ok := errors.AsType[*exceptionError](err); ok && slices.Contains(classes, e.exc.Class) {
		return e.exc, true
	}
	return nil, false
}

// isNotFound reports whether err is the server's exception for a missing object or revision.
func isNotFound(err error) bool {
	_, ok := asException(err, zeowire.ClassPOSKey, zeowire.ClassKeyError)
	return ok
}

// connectErrors holds the errors of several connection attempts.
type connectErrors []error

func (e connectErrors) Error() string {
	lines := make([]string, len(e))
	for i, err := range e {
		lines[i] = err.Error()
	}
	return strings.Join(lines, "; ")
}

func (e connectErrors) Unwrap() []error { return e }
