package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// Op is what a client asks for.
type Op string

// The operations.
const (
	OpRecover Op = "recover" // a backend
	OpDisable Op = "disable" // a backend
	OpPromote Op = "promote" // a backend, to a full one
	OpDemote  Op = "demote"  // a backend
	OpPack    Op = "pack"
	OpVerify  Op = "verify"
	OpReload  Op = "reload" // of the whole server: no mirror is named
	OpLead    Op = "lead"   // of a cluster, likewise
)

// Request is the body of a POST. Fields that mean nothing to the operation are refused
// if they are set.
type Request struct {
	Backend string `json:"backend,omitempty"` // recover, disable, promote, demote
	// Wait makes recover and promote answer when the backend is in sync or has failed, instead of
	// as soon as the recovery goes on by itself.
	Wait     bool   `json:"wait,omitempty"`
	Rollback bool   `json:"rollback,omitempty"` // recover: raidstorage.RecoverOptions
	Full     bool   `json:"full,omitempty"`     // recover: raidstorage.RecoverOptions
	Reason   string `json:"reason,omitempty"`   // disable: for the record
	Days     int    `json:"days,omitempty"`     // pack: what was current in the last days stays
	NoGC     bool   `json:"no_gc,omitempty"`    // pack: keep what cannot be reached
	Blobs    bool   `json:"blobs,omitempty"`    // verify: raidstorage.VerifyOptions, as the next two
	Repair   bool   `json:"repair,omitempty"`
	KeepAll  bool   `json:"keep_all,omitempty"`
	// BytesPerSecond bounds how fast records are compared, by verify or after a pack; 0
	// for no bound, or the configured one of packs.
	BytesPerSecond int64 `json:"bytes_per_second,omitempty"`
	DryRun         bool  `json:"dry_run,omitempty"` // reload, pack: tell what would change, and change nothing
	// Host is who is to lead; empty: the best one.
	Host string `json:"host,omitempty"`
	// Through is the pack time, instead of Days: revisions that were current then or later are kept.
	Through TID `json:"through,omitempty"`
}

// String returns the request as its body, for the log.
func (r Request) String() string {
	b, _ := json.Marshal(r) // strings and numbers: it can
	return string(b)
}

// Limits of a Request's fields.
const (
	maxReason = 1000
	maxDays   = 36500
)

// validate returns what is wrong with a request for op, "" for nothing.
func (r Request) validate(op Op) string {
	backend := op == OpRecover || op == OpDisable || op == OpPromote || op == OpDemote
	switch {
	case backend && r.Backend == "":
		return fmt.Sprintf("%s requires a backend", op)
	case !backend && r.Backend != "":
		return fmt.Sprintf("%s does not take a backend, got %q", op, r.Backend)
	case op != OpRecover && op != OpPromote && r.Wait:
		return "wait applies only to recover and promote"
	case op != OpRecover && (r.Rollback || r.Full):
		return "rollback and full apply only to recover"
	case op != OpDisable && r.Reason != "":
		return "reason applies only to disable"
	case op != OpPack && (r.Days != 0 || r.NoGC):
		return "days and no_gc apply only to pack"
	case r.Through != 0 && (op != OpPack || r.Days != 0):
		return "through applies only to pack and cannot be combined with days"
	case op != OpVerify && (r.Blobs || r.Repair || r.KeepAll):
		return "blobs, repair and keep_all apply only to verify"
	case op != OpVerify && op != OpPack && r.BytesPerSecond != 0:
		return "bytes_per_second applies only to verify and pack"
	case op != OpReload && op != OpPack && r.DryRun:
		return "dry_run applies only to reload and pack"
	case op != OpLead && r.Host != "":
		return "host applies only to lead"
	case op == OpPack && r.DryRun && r.BytesPerSecond != 0:
		return "bytes_per_second does not apply to a dry run"
	case r.BytesPerSecond < 0:
		return "bytes_per_second must not be negative"
	case r.Days < 0 || r.Days > maxDays:
		return fmt.Sprintf("days must be 0 to %d, not %d", maxDays, r.Days)
	case len(r.Reason) > maxReason:
		return fmt.Sprintf("reason is longer than %d bytes", maxReason)
	}
	return ""
}

// MessageType says what a Message tells.
type MessageType string

// The types of messages: begin is the first line, end the last one.
const (
	TypeBegin    MessageType = "begin"
	TypeProgress MessageType = "progress"
	TypeEnd      MessageType = "end"
)

// Message is one line of the answer to a POST.
type Message struct {
	Type     MessageType `json:"type"`
	Op       Op          `json:"op"`
	Mirror   string      `json:"mirror"`
	Backend  string      `json:"backend,omitempty"`
	Time     time.Time   `json:"time"`
	Text     string      `json:"text"`             // for people, one line
	Joined   bool        `json:"joined,omitempty"` // begin: somebody else had begun it
	Missed   int         `json:"missed,omitempty"` // progress that the client was too slow for
	Recovery *Recovery   `json:"recovery,omitempty"`
	Pack     *Pack       `json:"pack,omitempty"` // also at the end
	Verify   *Verify     `json:"verify,omitempty"`
	GoesOn   bool        `json:"goes_on,omitempty"` // end: of the answer, not of the recovery
	// Took is, at the end, how long it took, since whoever began it first.
	Took time.Duration `json:"took_ns,omitempty"`
	// Freed is, at the end of a pack, by how many bytes a backend has become smaller, blobs
	// not counted; nil where that is not known.
	Freed   *int64   `json:"freed_bytes,omitempty"`
	Failure *Failure `json:"failure,omitempty"` // end: nil if it was done
	Report  *Report  `json:"report,omitempty"`  // end of a verification that came to its end
	// Difference is what a reload changes, or would, one thing a line: at its end, with
	// a Failure too.
	Difference []string  `json:"difference,omitempty"`
	Estimate   *Estimate `json:"estimate,omitempty"` // end of a pack's dry run
	// Hint is advice for the operator at the end of an operation that succeeded, such as why a pack freed nothing.
	Hint string `json:"hint,omitempty"`
}

// Failure says why something was not done. It is an error.
type Failure struct {
	Kind Kind   `json:"kind"`
	Text string `json:"text"`
	Hint string `json:"hint,omitempty"` // what an operator can do
}

func (f *Failure) Error() string { return f.Text }

// Kind is the reason of a Failure, for programs.
type Kind string

// The kinds of failures.
const (
	KindInvalid     Kind = "invalid"     // the request makes no sense, or names what is not there
	KindForbidden   Kind = "forbidden"   // it comes from elsewhere
	KindBusy        Kind = "busy"        // something else must end first
	KindDiverged    Kind = "diverged"    // the backend holds what the mirror does not
	KindUnavailable Kind = "unavailable" // too few backends are in sync
	KindUnsupported Kind = "unsupported" // the backends cannot do it
	KindClosed      Kind = "closed"      // the server is ending
	KindDifferent   Kind = "different"   // a verification found that backends differ
	KindFailed      Kind = "failed"      // anything else
)

// failureOf returns what is told of err, nil for nil.
func failureOf(err error) *Failure {
	if err == nil {
		return nil
	}
	f := &Failure{Kind: KindFailed, Text: oneLine(err.Error())}
	switch {
	case isA[*raidstorage.DivergedError](err):
		f.Kind, f.Hint = KindDiverged, divergedHint(err)
	case isA[*raidstorage.BusyError](err):
		f.Kind, f.Hint = KindBusy, "retry when the other operation has finished"
	case isA[*raidstorage.UnavailableError](err):
		f.Kind = KindUnavailable
		if u, _ := errors.AsType[*raidstorage.UnavailableError](err); u.Need > 0 {
			f.Hint = "recover another backend first: zeoraid recover"
		}
	case isA[*raidstorage.InvalidError](err):
		f.Kind = KindInvalid
	case errors.Is(err, errors.ErrUnsupported):
		f.Kind = KindUnsupported
	case errors.Is(err, raidstorage.ErrClosed), errors.Is(err, context.Canceled):
		f.Kind, f.Hint = KindClosed, "the server is shutting down; retry after it has restarted"
	}
	return f
}

func divergedHint(err error) string {
	d, _ := errors.AsType[*raidstorage.DivergedError](err)
	if d.Damaged {
		return "check or replace its disk, then run: zeoraid recover " + plaintext.Typed(d.Backend) + " -rollback -wait"
	}
	if d.Common == 0 {
		return "the backend has no transactions in common with this mirror: move its files away and keep them until you are sure that they are not needed; then run zeoraid recover " +
			plaintext.Typed(d.Backend) + " -wait to resync it from the other backends"
	}
	return fmt.Sprintf("the transactions from %s onward exist only on this backend, and a rollback discards them: inspect them first, and keep a copy if they may be needed. "+
		"Then run zeoraid recover %s -rollback, which moves them to a file next to the data file. If the storage does not support rollback, give the backend a new, empty location", TID(d.First).Dated(), plaintext.Typed(d.Backend))
}

func isA[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}
