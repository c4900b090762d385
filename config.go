package raidstorage

import (
	"context"
	"crypto/sha256"
	"fmt"
	"iter"
	"log/slog"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
)

// serverArgs holds what only the zeoraid server sets.
type serverArgs = opening.Hidden[opening.Start]

// Config configures a mirror. Backends is required, as is one of StateDir and Membership.
// The zero value of every other field selects its default.
type Config struct {
	// Name is the display name of the mirror. The default is "mirror".
	Name string

	// Backends lists the replicas. There must be at least one, and their names must be
	// unique.
	Backends []Backend

	// WriteQuorum is the minimum number of durable replicas required to acknowledge a
	// commit. The default is 1 if one or two backends have [RoleFull], and otherwise a
	// majority of the full backends.
	WriteQuorum int

	// StartQuorum is the minimum number of in-sync backends with which the mirror continues
	// when others fail outside a commit: at startup, during reads, or after an unknown
	// outcome. With fewer, Open fails. A mirror that is already open refuses commits, and
	// serves reads from the remaining backends, which have every acknowledged transaction.
	// The default is WriteQuorum. A value of 1 favors read availability over redundancy.
	StartQuorum int

	// CountStale makes stale backends that are reachable count toward StartQuorum. If
	// one in-sync backend is left, the mirror then serves reads from it, resyncs the
	// stale ones, and resumes commits when WriteQuorum backends are in sync.
	CountStale bool

	// ReadPolicy selects the backend for each read.
	ReadPolicy ReadPolicy

	// CacheBytes limits the memory in which the mirror keeps recently loaded records. The file
	// backends that are opened with the context of [Backend.Open] share it. Verification, resyncs
	// and health checks always read the files. The default is 64 MiB, and a negative value
	// disables the cache.
	CacheBytes int64

	// StateDir is the directory in which a [FileRegister] keeps the membership record and
	// the high-water marks. Alternatively, Membership supplies another membership store,
	// which the caller must close. One of the two must be set, because a restart needs the
	// record to determine which backends are up to date.
	StateDir   string
	Membership Register

	// Force names the backends to trust. They become the in-sync set with their current
	// contents, even if [Open] would otherwise have succeeded, so a backup restored to one
	// of them can be made authoritative. Transactions that only other backends hold are
	// discarded: they are rolled back when those backends are resynced. The mirror then
	// commits the root object again, even at a first start, because ZEO clients refuse a
	// server whose last transaction is older than one that they have seen.
	//
	// Open refuses a forced backend that holds no data, if another backend does or may.
	//
	// A forced start is logged and stored in the membership record, and applies only once.
	// The same names have no further effect until the mirror has been opened without Force.
	// In a cluster (see [Termed]), the record does not show how each host was started, so
	// the same names apply again only with ForceAgain.
	Force []string
	// ForceAgain marks Force as a new request by an operator, so that it applies even if the
	// same names were forced before.
	ForceAgain bool

	// Timeouts limits how long the mirror waits for backends and for the membership store.
	Timeouts Timeouts

	// AutoRecover controls whether failed backends are reopened and resynced automatically.
	AutoRecover AutoRecover
	// RetryMin and RetryMax bound the exponential backoff between attempts to open or resync
	// a failed backend. The defaults are 1 s and 2 min.
	RetryMin, RetryMax time.Duration

	// SpareAfter is how long a full backend may be out of sync before a spare replaces it,
	// if AutoRecover is on. The default is 10 min. The two backends swap roles in the
	// membership record: the former spare counts toward the quorums once it is resynced, and
	// the failed backend is a spare until it is promoted. A backend that an operator has
	// disabled is not replaced.
	SpareAfter time.Duration

	// CatchUp throttles commits as much as a resync needs to complete.
	CatchUp CatchUp

	// Restored declares that the backends may have been restored from the backup of a lost mirror. It
	// applies only if there is no membership record. The mirror then skips the ids that its predecessor
	// may have used, and commits the root object again, so that the predecessor's clients can connect.
	// Its first tids can be ahead of the clock. Force implies it.
	Restored bool

	// Scrub configures background verification of the backends.
	Scrub Scrub

	// CompareBytesPerSecond limits the rate at which the comparisons of a pack read
	// from each backend. A value of 0 means no limit.
	CompareBytesPerSecond int64

	// PackLimit, if not nil, keeps packs from removing history that a backup has not copied
	// yet. It returns the last transaction that is safely archived, or an error that explains
	// why that is unknown. It must not block. See [Mirror.Pack]. Package backup sets it, and Archives.
	PackLimit func() (TID, error)

	siblingsOption //lint:ignore U1000 the zeoraid server sets it through siblings.Configure

	// Archives, if not nil, returns the archives of the mirror's backups, with which a
	// verification compares and repairs blobs. It must not block. See [Mirror.Verify].
	Archives func() []Archive

	// SpoolBytes is how much of a transaction's data is buffered in memory until its vote.
	// The rest is spooled to a temporary file. The default is 32 MiB.
	SpoolBytes int64
	// TempDir is the directory for spooled data and blobs. The default is [os.TempDir].
	TempDir string

	// TempDirs lists directories to use in preference to TempDir, ideally on the disks that
	// hold the backends' blobs. Each transaction uses the first directory that is writable
	// when it begins, and falls back to TempDir. A directory with less than 1 GiB free is
	// used only if no other has more. The last element of a path is created if it is
	// missing.
	TempDirs   []string
	disks      *tempdir.Disks // free space of TempDirs
	named      bool           // Name was given
	serverArgs                //lint:ignore U1000 opening.Args finds it by its method

	// Clock is the source of tids and timestamps. The default is [time.Now]. Deadlines
	// always use package time.
	Clock func() time.Time
	// Logger receives every state change. If it is nil, nothing is logged, except that
	// [Open] reports to [slog.Default] why it has to retry a backend.
	Logger *slog.Logger
}

// siblingsOption is embedded under this name to keep the field unexported.
type siblingsOption = siblings.Option

// Timeouts limits how long a mirror waits. A backend that exceeds a timeout is removed from
// the in-sync set, except where noted. The file and ZEO backends of this module report the
// progress of long calls, which restarts their timeouts. A value of 0 selects the default.
type Timeouts struct {
	Open     time.Duration // opening a backend without reported progress, or closing it; default 30 s
	Vote     time.Duration // begin, stores and vote; default 30 s
	Finish   time.Duration // finish, with the write of a prepared transaction, or abort; default 30 s
	Read     time.Duration // one read, or one step of an iteration or of a blob; default 10 s
	Register time.Duration // one operation of the membership store; default 10 s
	// PackSettle is how long commits are blocked after a pack was requested from backends
	// that determine their own garbage, such as ZEO servers. All of them must have started
	// packing by then, so that they find the same garbage. The default is 1 s. This timeout
	// never degrades a backend.
	PackSettle time.Duration
	// Pack limits how long one backend may find garbage or pack without reported progress. A backend
	// that takes longer is reported and stays unpacked, but is not degraded. The default is 24 h.
	// To limit the duration of a pack, give its context a deadline.
	Pack time.Duration
}

// CatchUp configures the commit throttling that lets a resync complete while applications
// write. When commits arrive faster than the backend catches up, they are delayed just as
// much as necessary. The zero value selects the defaults.
//
// With L bytes to copy at the start and a copy rate of r bytes per second, a resync
// completes within L / (r·(1 - 1/Ratio)), plus the time for the last few transactions. This
// bound holds only if MaxDelay does not cut the delays short: the resync must be able to
// copy, within MaxDelay, Ratio times the bytes that are waiting to be committed at any one
// time.
type CatchUp struct {
	// Ratio is the number of bytes that must be resynced for each byte committed. It must be
	// greater than 1. With the default of 2, a resync takes at most twice as long as it
	// would without commits.
	Ratio float64
	// MaxDelay is the longest time that a resync delays one commit, except in its last step,
	// when the delay may be 1 s. The default is 2 s.
	MaxDelay time.Duration
	// Off disables throttling. A resync may then never complete.
	Off bool
}

// The defaults of CatchUp.
const (
	defaultCatchUpRatio    = 2
	defaultCatchUpMaxDelay = 2 * time.Second
)

// problem describes what is invalid in c, or returns "".
func (c CatchUp) problem() string {
	switch {
	case c.Ratio != 0 && !(c.Ratio > 1 && c.Ratio <= math.MaxFloat32):
		return fmt.Sprintf("CatchUp.Ratio is %v, but must be greater than 1", c.Ratio)
	case c.MaxDelay < 0:
		return "CatchUp.MaxDelay must not be negative"
	}
	return ""
}

// Archive gives verifications and resyncs access to a backup; see [Config.Archives]. The
// Archiver of package archive has suitable methods.
type Archive struct {
	Name string // identifies the backup in reports
	// Blobs lists the archived blobs. A verification calls it when it first needs them, and
	// continues without the archive if the call fails or takes six times [Timeouts.Read]. An
	// Archiver may take longer while its store keeps responding.
	Blobs func(context.Context) (ArchivedBlobs, error)
	// Recheck, if not nil, is called when a verification ends, because blobs may have been
	// repaired. It must not block.
	Recheck func()
	// Iterate, if not nil, yields archived transactions. They replace those that no backend has intact.
	Iterate func(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error]
}

// ArchivedBlobs is the set of blobs in an [Archive].
type ArchivedBlobs interface {
	BlobLoader
	// Compare reports whether the archive has a blob, and whether its SHA-256 is sum. It must
	// not block.
	Compare(oid OID, serial TID, sum [sha256.Size]byte) (archived, equal bool)
	// Confirmed reports whether the archived blob is known to be what all backends had when it was
	// archived. Any other may be a damaged copy, and has no vote. It must not block.
	Confirmed(oid OID, serial TID) bool
}

// ReadPolicy selects the in-sync backend that serves each read.
type ReadPolicy int

const (
	// RoundRobin uses the backends in rotation.
	RoundRobin ReadPolicy = iota
	// LeastLatency uses the backend with the lowest recent latency, and occasionally another
	// to measure it.
	LeastLatency
	// PrimaryFirst uses the first in-sync backend in [Config.Backends].
	PrimaryFirst
)

// AutoRecover controls whether failed backends are resynced automatically.
type AutoRecover int

const (
	// AutoRecoverOn reopens and resyncs failed backends automatically. It is the default.
	AutoRecoverOn AutoRecover = iota
	// AutoRecoverOff leaves failed backends alone until [Mirror.Recover] is called.
	AutoRecoverOff
)

// Validate checks the configuration, and reports every problem as an [*InvalidError].
func (c Config) Validate() error {
	var wrong []string
	fault := func(format string, args ...any) { wrong = append(wrong, fmt.Sprintf(format, args...)) }
	if len(c.Backends) == 0 {
		fault("no backends")
	}
	names := make(map[string]bool)
	full := 0
	for i, b := range c.Backends {
		switch {
		case b.Name == "":
			fault("backend %d has no name", i)
		case names[b.Name]:
			fault("two backends are named %q", b.Name)
		}
		if b.Open == nil {
			fault("backend %q has no Open function", b.Name)
		}
		if b.Err != nil {
			fault("backend %q: %s", b.Name, strings.ReplaceAll(b.Err.Error(), "\n", "; "))
		}
		if b.Role < RoleFull || b.Role > RoleSpare {
			fault("backend %q has unknown %v", b.Name, b.Role)
		}
		if b.Bandwidth < 0 {
			fault("backend %q has a negative Bandwidth", b.Name)
		}
		if b.Role == RoleFull {
			full++
		}
		names[b.Name] = true
	}
	if full == 0 && len(c.Backends) > 0 {
		fault("no backend has the role full")
	}
	for what, n := range map[string]int{"WriteQuorum": c.WriteQuorum, "StartQuorum": c.StartQuorum} {
		if n < 0 || n > max(full, 1) {
			fault("%s %d is out of range for %d backends", what, n, full)
		}
	}
	if c.ReadPolicy < RoundRobin || c.ReadPolicy > PrimaryFirst {
		fault("unknown ReadPolicy %d", c.ReadPolicy)
	}
	if (c.StateDir == "") == (c.Membership == nil) {
		fault("exactly one of StateDir and Membership must be set")
	}
	for _, name := range c.Force {
		if !names[name] {
			fault("Force names an unknown backend %q", name)
		}
	}
	t := c.Timeouts
	leastTimeout := min(t.Open, t.Vote, t.Finish, t.Read, t.Register, t.PackSettle, t.Pack)
	leastInterval := min(c.SpareAfter, c.RetryMin, c.RetryMax, c.Scrub.Interval)
	leastSize := min(c.SpoolBytes, c.CompareBytesPerSecond, c.Scrub.BytesPerSecond)
	if leastTimeout < 0 || leastInterval < 0 || leastSize < 0 {
		fault("durations and sizes must not be negative")
	}
	if f := c.CatchUp.problem(); f != "" {
		fault("%s", f)
	}
	if wrong == nil {
		return nil
	}
	slices.Sort(wrong)
	return &InvalidError{Op: "configuration", Reason: strings.Join(wrong, "; ")}
}

// withDefaults returns a copy with every default filled in.
func (c Config) withDefaults() Config {
	c.Backends = slices.Clone(c.Backends)
	c.Force = slices.Clone(c.Force)
	c.TempDirs, c.disks = slices.Clone(c.TempDirs), new(tempdir.Disks)
	c.named = c.Name != ""
	setDefault(&c.Name, "mirror")
	n := 0
	for _, b := range c.Backends {
		if b.Role == RoleFull {
			n++
		}
	}
	setDefault(&c.WriteQuorum, limits.DefaultWriteQuorum(n))
	setDefault(&c.StartQuorum, c.WriteQuorum)
	setDefault(&c.Timeouts.Open, 30*time.Second)
	setDefault(&c.Timeouts.Vote, 30*time.Second)
	setDefault(&c.Timeouts.Finish, 30*time.Second)
	setDefault(&c.Timeouts.Read, 10*time.Second)
	setDefault(&c.Timeouts.Register, 10*time.Second)
	setDefault(&c.Timeouts.PackSettle, time.Second)
	setDefault(&c.Timeouts.Pack, 24*time.Hour)
	setDefault(&c.RetryMin, time.Second)
	setDefault(&c.RetryMax, max(2*time.Minute, c.RetryMin))
	setDefault(&c.SpareAfter, 10*time.Minute)
	setDefault(&c.CatchUp.Ratio, defaultCatchUpRatio)
	setDefault(&c.CatchUp.MaxDelay, defaultCatchUpMaxDelay)
	setDefault(&c.Scrub.BytesPerSecond, defaultScrubRate)
	setDefault(&c.SpoolBytes, 32<<20)
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// ensureMap allocates *m if it is nil.
func ensureMap[K comparable, V any](m *map[K]V) {
	if *m == nil {
		*m = make(map[K]V)
	}
}
