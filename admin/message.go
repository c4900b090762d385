package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/server/setup/advice"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Op is an operation of the admin API.
type Op string

// The operations.
const (
	OpRecover Op = "recover" // resync a backend
	OpDisable Op = "disable" // take a backend out of service
	OpPromote Op = "promote" // make a backend a full backend
	OpDemote  Op = "demote"  // remove a backend from the full backends
	OpPack    Op = "pack"
	OpForget  Op = "forget" // stop keeping garbage for a storage that is gone
	OpRewind  Op = "rewind" // commit a transaction that restores an earlier state
	OpVerify  Op = "verify"
	OpUsage   Op = "usage"  // scan the log to explain the size of the database
	OpPath    Op = "path"   // find a path from the root to an object
	OpReload  Op = "reload" // reload the configuration; takes no mirror
	OpLead    Op = "lead"   // transfer leadership; takes no mirror
	// OpDisconnect closes the connection of a ZEO client. It takes no mirror.
	OpDisconnect Op = "disconnect"
)

// Request is the body of a POST. The server rejects a request that sets a field that does not apply
// to the operation.
type Request struct {
	Backend string `json:"backend,omitempty"` // recover, disable, promote, demote
	// Wait makes recover and promote respond only when the backend is in sync or has failed. Otherwise
	// they respond once the resync is running in the background.
	Wait     bool   `json:"wait,omitempty"`
	Rollback bool   `json:"rollback,omitempty"` // recover: see [raidstorage.RecoverOptions]
	Full     bool   `json:"full,omitempty"`     // recover: see [raidstorage.RecoverOptions]
	Reason   string `json:"reason,omitempty"`   // disable: stored in the membership record
	Days     int    `json:"days,omitempty"`     // pack, usage: days of history to keep
	NoGC     bool   `json:"no_gc,omitempty"`    // pack: keep unreachable objects
	Blobs    bool   `json:"blobs,omitempty"`    // verify, like Repair and KeepAll: see [raidstorage.VerifyOptions]
	Repair   bool   `json:"repair,omitempty"`
	KeepAll  bool   `json:"keep_all,omitempty"`
	// AcceptDamage applies to verify; see [raidstorage.VerifyOptions].
	AcceptDamage bool `json:"accept_damage,omitempty"`
	// BytesPerSecond limits the rate at which records are read or compared. Zero means no limit for
	// verify, the configured limit for the comparison after a pack, and 50 MiB/s for usage and path.
	BytesPerSecond int64 `json:"bytes_per_second,omitempty"`
	DryRun         bool  `json:"dry_run,omitempty"` // reload, pack, rewind: only report what would change
	// Host names the next leader. If it is empty, the best candidate is chosen.
	Host string `json:"host,omitempty"`
	// Through is the pack time, instead of Days: revisions that were current then or later are kept.
	// For a rewind, it is the time to return to.
	Through TID `json:"through,omitempty"`
	// AllMirrors extends a rewind to all mirrors of the server, which return to the last moment up to
	// Through at which no transaction over several databases is split.
	AllMirrors bool `json:"all_mirrors,omitempty"`
	// SiteOnly limits such a rewind to the site of the mirror that receives the request. The mirrors outside
	// all declared sites count as one site.
	SiteOnly bool `json:"site_only,omitempty"`
	// Point replaces Through in such a rewind with a transaction of each mirror: MIRROR=TID,MIRROR=TID.
	Point string `json:"point,omitempty"`
	// AllowMissingBlobs lets a rewind leave an object unchanged if its earlier blob is lost.
	AllowMissingBlobs bool `json:"allow_missing_blobs,omitempty"`
	// IgnoreBackup lets a pack remove history that the backup has not copied yet.
	IgnoreBackup bool `json:"ignore_backup,omitempty"`
	// Storage is the name of the storage to forget.
	Storage string `json:"storage,omitempty"`
	// Client is the ID of the ZEO client to disconnect.
	Client string `json:"client,omitempty"`

	NoReferences bool   `json:"no_references,omitempty"` // verify: skip the search for dangling references
	Since        TID    `json:"since,omitempty"`         // usage: count growth only from here on
	NoBlobs      bool   `json:"no_blobs,omitempty"`      // usage: do not measure blobs
	Cancel       bool   `json:"cancel,omitempty"`        // usage, verify: cancel the running scan or detached verification
	Detach       bool   `json:"detach,omitempty"`        // verify: continue if the client disconnects
	OID          string `json:"oid,omitempty"`           // path: the object, in hex
}

// String returns the request as JSON, for logging.
func (r Request) String() string {
	b, _ := json.Marshal(r) // cannot fail for strings and numbers
	return string(b)
}

// Limits of a Request's fields.
const (
	maxReason = 1000
	maxDays   = 36500
)

// validate returns the reason why r is invalid for op, or "".
func (r Request) validate(op Op) string {
	_, badOID := storage.ParseOID(r.OID)
	onBackend := []Op{OpRecover, OpDisable, OpPromote, OpDemote}
	const (
		days    = "days and no_gc apply only to pack, and days also to usage"
		through = "through applies only to pack and rewind, and cannot be combined with days"
		client  = "disconnect requires client, which applies to no other operation"
	)
	for _, rule := range []struct {
		applies bool
		allowed []Op // the operations that accept such a request
		reason  string
	}{
		{r.Backend == "" && slices.Contains(onBackend, op), nil, fmt.Sprintf("%s requires a backend", op)},
		{r.Backend != "", onBackend, fmt.Sprintf("%s does not take a backend, got %q", op, r.Backend)},
		{r.Wait, []Op{OpRecover, OpPromote}, "wait applies only to recover and promote"},
		{r.Rollback || r.Full, []Op{OpRecover}, "rollback and full apply only to recover"},
		{r.Reason != "", []Op{OpDisable}, "reason applies only to disable"},
		{r.Days != 0, []Op{OpPack, OpUsage}, days},
		{r.NoGC, []Op{OpPack}, days},
		{r.IgnoreBackup, []Op{OpPack}, "ignore_backup applies only to pack"},
		{r.Through != 0, []Op{OpPack, OpRewind}, through},
		{r.Through != 0 && r.Days != 0, nil, through},
		{r.AllMirrors, []Op{OpRewind}, "all_mirrors applies only to rewind"},
		{r.Point != "" && (!r.AllMirrors || r.Through != 0), nil, "point requires all_mirrors, and cannot be combined with through"},
		{r.SiteOnly && (!r.AllMirrors || r.Point != ""), nil, "site_only requires all_mirrors, and cannot be combined with point"},
		{r.Through == 0 && r.Point == "" && op == OpRewind, nil, "rewind requires through"},
		{r.AllowMissingBlobs, []Op{OpRewind}, "allow_missing_blobs applies only to rewind"},
		{r.Blobs || r.Repair || r.KeepAll, []Op{OpVerify}, "blobs, repair and keep_all apply only to verify"},
		{r.AcceptDamage, []Op{OpVerify}, "accept_damage applies only to verify"},
		{r.NoReferences, []Op{OpVerify}, "no_references applies only to verify"},
		{r.BytesPerSecond != 0, []Op{OpVerify, OpPack, OpUsage, OpPath}, "bytes_per_second applies only to verify, pack, usage and path"},
		{r.DryRun, []Op{OpReload, OpPack, OpRewind}, "dry_run applies only to reload, pack and rewind"},
		{r.Client != "", []Op{OpDisconnect}, client},
		{r.Client == "" && op == OpDisconnect, nil, client},
		{(r.Storage != "") != (op == OpForget), nil, "forget requires storage, which applies to no other operation"},
		{r.Host != "", []Op{OpLead}, "host applies only to lead"},
		{r.BytesPerSecond != 0 && r.DryRun, nil, "bytes_per_second does not apply to a dry run"},
		{r.BytesPerSecond < 0, nil, "bytes_per_second must not be negative"},
		{r.Days < 0 || r.Days > maxDays, nil, fmt.Sprintf("days must be 0 to %d, not %d", maxDays, r.Days)},
		{len(r.Reason) > maxReason, nil, fmt.Sprintf("reason is longer than %d bytes", maxReason)},
		{r.Since != 0 || r.NoBlobs, []Op{OpUsage}, "since and no_blobs apply only to usage"},
		{r.Detach, []Op{OpVerify}, "detach applies only to verify"},
		{r.Cancel, []Op{OpUsage, OpVerify}, "cancel applies only to usage and verify"},
		{r.Cancel && r != Request{Cancel: true}, nil, "cancel cannot be combined with other fields"},
		{r.OID != "", []Op{OpPath}, "oid applies only to path"},
		{badOID != nil && op == OpPath, nil, "path requires an oid of up to 16 hex digits"},
	} {
		if rule.applies && !slices.Contains(rule.allowed, op) {
			return rule.reason
		}
	}
	return ""
}

// MessageType is the type of a [Message].
type MessageType string

// The message types. A response starts with TypeBegin and finishes with TypeEnd.
const (
	TypeBegin    MessageType = "begin"
	TypeProgress MessageType = "progress"
	TypeEnd      MessageType = "end"
)

// Message is one line of the response to a POST.
type Message struct {
	Type     MessageType `json:"type"`
	Op       Op          `json:"op"`
	Mirror   string      `json:"mirror"`
	Backend  string      `json:"backend,omitempty"`
	Time     time.Time   `json:"time"`
	Text     string      `json:"text"`             // a one-line, human-readable description
	Joined   bool        `json:"joined,omitempty"` // begin: another client had already started the operation
	Missed   int         `json:"missed,omitempty"` // progress events dropped because the client was too slow
	Recovery *Recovery   `json:"recovery,omitempty"`
	Pack     *Pack       `json:"pack,omitempty"` // also set in the last message
	Verify   *Verify     `json:"verify,omitempty"`
	GoesOn   bool        `json:"goes_on,omitempty"` // end: the operation continues in the background
	// Took is set in the last message. It is the time since the operation started, even if another
	// client started it.
	Took storage.Duration `json:"took_ns,omitempty"`
	// PackTime is set in the last message of a pack. It is the requested time; see also [Pack.Limited].
	PackTime TID `json:"pack_time,omitzero"`
	// Freed is set in the last message of a pack. It is the number of bytes by which each backend
	// shrank, excluding blobs, or nil if that is unknown.
	Freed *int64 `json:"freed_bytes,omitempty"`
	// FreedBlobs is the size of the blobs that the pack has removed from each backend. Retained is the part
	// of Freed and FreedBlobs that takes disk space until the files from before the pack are deleted.
	FreedBlobs int64 `json:"freed_blob_bytes,omitempty"`
	Retained   int64 `json:"retained_bytes,omitempty"`

	Failure *Failure `json:"failure,omitempty"` // end: nil on success
	Report  *Report  `json:"report,omitempty"`  // end: the result of a completed verification
	// Difference lists the changes that a reload made or would make, one per line. It is set in the last
	// message, even if Failure is set too.
	Difference []string  `json:"difference,omitempty"`
	Estimate   *Estimate `json:"estimate,omitempty"` // end: the result of a pack's dry run
	Rewind     *Rewind   `json:"rewind,omitempty"`   // end: the result of a rewind or of its dry run
	// Rewinds replaces Rewind with the results by mirror, for [Request.AllMirrors].
	Rewinds  map[string]*Rewind `json:"rewinds,omitempty"`
	Warnings []string           `json:"warnings,omitempty"` // end: of a resync, a rewind, a pack or its dry run
	Notes    []string           `json:"notes,omitempty"`    // end: results of a pack that need no action
	// Client is set in the last message of a disconnect. It is the client as it was before.
	Client *ZEOClient     `json:"client,omitempty"`
	Scan   *UsageProgress `json:"scan,omitempty"`  // progress of usage and path
	Usage  *Usage         `json:"usage,omitempty"` // end: the result of usage
	Path   *ObjectPath    `json:"path,omitempty"`  // end: the result of path
	// Hint is advice for the operator at the end of an operation that succeeded, such as why a pack freed nothing.
	Hint string `json:"hint,omitempty"`
}

// Failure describes why an operation was rejected or failed. It implements error.
type Failure struct {
	Kind Kind   `json:"kind"`
	Text string `json:"text"`
	Hint string `json:"hint,omitempty"` // advice for the operator
}

func (f *Failure) Error() string { return f.Text }

// Kind is the machine-readable cause of a [Failure].
type Kind string

// The kinds of failures.
const (
	KindInvalid     Kind = "invalid"     // the request is invalid or names something that does not exist
	KindForbidden   Kind = "forbidden"   // the request lacks the token or comes from another site
	KindBusy        Kind = "busy"        // another operation must finish first
	KindDiverged    Kind = "diverged"    // the backend has transactions that the mirror does not have
	KindUnavailable Kind = "unavailable" // too few backends are in sync, or no leader is reachable
	KindUnsupported Kind = "unsupported" // the backends or the server do not support the operation
	KindClosed      Kind = "closed"      // the server is shutting down
	KindDifferent   Kind = "different"   // a verification found that backends differ
	KindFailed      Kind = "failed"      // any other failure
)

// failureOf classifies err and adds a hint. It returns nil for nil.
func failureOf(err error) *Failure {
	if err == nil {
		return nil
	}
	f := &Failure{Kind: KindFailed, Text: oneLine(err.Error())}
	switch {
	case errtype.Is[*raidstorage.DivergedError](err):
		f.Kind, f.Hint = KindDiverged, divergedHint(err)
	case errtype.Is[*storage.BusyError](err):
		f.Kind, f.Hint = KindBusy, "retry when the other operation has finished"
	case errtype.Is[*storage.UnavailableError](err):
		f.Kind = KindUnavailable
		if u, _ := errors.AsType[*storage.UnavailableError](err); u.Need > 0 {
			f.Hint = "recover another backend first; for their states, run: zeoraid details"
		}
	case errtype.Is[*storage.InvalidError](err):
		f.Kind = KindInvalid
	case errors.Is(err, errors.ErrUnsupported):
		f.Kind = KindUnsupported
	case errors.Is(err, storage.ErrClosed), errors.Is(err, context.Canceled):
		f.Kind, f.Hint = KindClosed, "the server is shutting down; retry after it has restarted"
	}
	f.Hint = cmp.Or(advice.Of(err), f.Hint)
	return f
}

func divergedHint(err error) string {
	d, _ := errors.AsType[*raidstorage.DivergedError](err)
	if d.Damaged {
		return "check or replace its disk, then run: " + cmdline.OnBackend("recover", d.Backend, "-rollback", "-wait")
	}
	if d.Common == 0 && !d.NeedsRollback {
		return "the backend has no transactions in common with this mirror: move its files away and keep them until you are sure that they are not needed; to resync it from the other backends, then run: " +
			cmdline.OnBackend("recover", d.Backend, "-wait")
	}
	return fmt.Sprintf("the transactions from %s onward differ or exist only on this backend, and a rollback discards them: inspect them first, and keep a copy if they may be needed. "+
		"If the storage does not support rollback, give the backend a new, empty location. To move them to a file next to the data file, run: %s",
		TID(d.First).Dated(), cmdline.OnBackend("recover", d.Backend, "-rollback"))
}

// encode returns v as a line of JSON that preserves untrusted text exactly and is safe to print on
// a terminal.
func encode(v any) ([]byte, error) {
	b, err := json.Marshal(v)
	return append(plaintext.JSON(b), '\n'), err
}

// writeJSON writes v as JSON. It ignores write errors, which mean that the client has disconnected.
func writeJSON(w io.Writer, v any) {
	if b, err := encode(v); err == nil {
		w.Write(b)
	}
}
