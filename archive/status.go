package archive

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// Status is a snapshot of an [Archiver].
type Status struct {
	Run      string      `json:"run,omitempty"` // empty while no run is open
	Archived storage.TID `json:"archived_tid"`  // the last archived transaction, or 0 if unknown
	// Lag is how long the oldest transaction that is not archived has been waiting. While the
	// archive cannot be read, it is the time since the last upload was due or the archiver started.
	Lag storage.Duration `json:"lag_ns"`
	// Restorable is the range of the current timeline that ends with Archived. It is zero until the
	// first base is complete.
	Restorable    Range     `json:"restorable"`
	BaseRunning   bool      `json:"base_running,omitempty"`
	LastUpload    time.Time `json:"last_upload,omitzero"`
	Verified      time.Time `json:"verified,omitzero"` // the last successful restore of the current timeline
	UploadedBytes int64     `json:"uploaded_bytes"`    // since NewArchiver
	Errors        int64     `json:"errors"`            // failed attempts since NewArchiver
	LostBlobs     int64     `json:"lost_blobs"`        // that a restore of Archived would lack, because the source had lost them
	// UndecidedRun is the [Target.Run] that restores the commits of AlertWentBack, or "" if none does.
	UndecidedRun string `json:"undecided_run,omitempty"`
	// LastError is the error of a task whose latest attempt has failed, and Hint is advice for it. A
	// verification that lacks temporary space raises only AlertOverdue.
	LastError string  `json:"last_error,omitempty"`
	Hint      string  `json:"hint,omitempty"`
	Alerts    []Alert `json:"alerts,omitempty"` // at most one of each kind
}

// Alert is a condition that needs an operator.
type Alert struct {
	Kind string `json:"kind"`
	Text string `json:"text"`
	Hint string `json:"hint,omitempty"`
}

// Kinds of [Alert].
const (
	AlertRefused     = "refused"        // the archive is missing, is another database's, or needs another key or release
	AlertLag         = "lag"            // Lag exceeds a minute plus three intervals
	AlertNoBase      = "no-base"        // the latest state is not restorable, and writing a base has failed
	AlertCorrupt     = "source-corrupt" // the source has no intact copy of a transaction or blob, or one backend differs from the archive
	AlertDamaged     = "damaged"        // the archive is damaged, and no new base has been verified yet
	AlertLostBlobs   = "lost-blobs"     // LostBlobs is not 0
	AlertBlobsDiffer = "blobs-differ"   // the source has lost or changed blobs that the archive has
	AlertClones      = "clones"         // another server with the same ID uses the archive
	AlertWentBack    = "went-back"      // the source lacks archived commits; see [Timeline.Undecided]
	AlertOverdue     = "verify-overdue" // a verification has been due for a day, or has no room
	AlertUpkeep      = "upkeep"         // merging, expiry or another periodic task has been failing for a day
)

var errCorruptSource = errors.New("the source is corrupt")

// Tasks whose errors are reported separately.
const (
	taskLog = iota
	taskUpkeep
)

// state is the shared state behind [Status].
type state struct {
	log      *slog.Logger
	interval time.Duration

	mu sync.Mutex // guards the fields below
	Status
	running      bool        // Run has not returned
	isEmpty      bool        // the source has no transaction
	behindSince  time.Time   // zero if everything is archived
	verifyDue    time.Time   // zero if there is no base
	failingSince time.Time   // of taskUpkeep
	failures     [2]error    // by task
	marked       storage.TID // the last transaction that a restore yields with the damage mark, or 0
	awaitsOwner  error       // describes the wait after an adoption while it lasts
	damage       error
	clones       error
	differing    error
	undecided    error
	disputed     error
	markedBlob   blobUse // the last one that a restore yields as damaged, or zero

	source     storage.Storage // of the latest Run or Sync
	generation generation      // of the latest run
	mustRenew  bool            // the next run starts a generation
}

func (st *state) update(f func(*state)) {
	st.mu.Lock()
	defer st.mu.Unlock()
	f(st)
}

// reset forgets everything but the counters and the results when Run starts or ends.
func (st *state) reset(active bool) {
	st.update(func(st *state) {
		st.running = active
		st.isEmpty = false
		st.Run = ""
		st.LostBlobs = 0
		st.behindSince, st.verifyDue, st.failingSince = time.Time{}, time.Time{}, time.Time{}
		st.failures = [2]error{}
		st.damage = nil
		st.clones = nil
		st.differing = nil
		st.disputed = nil
		if active {
			st.behindSince = time.Now()
		}
	})
}

func (st *state) empty() {
	st.update(func(st *state) { st.isEmpty, st.behindSince, st.failures = true, time.Time{}, [2]error{} })
}

// started records a new run, which continues parent unless that is nil.
func (st *state) started(r *run, parent *history) {
	st.update(func(st *state) {
		st.Run, st.Archived, st.isEmpty = r.id, r.After.tid(), false
		st.generation, st.mustRenew = r.generation, false
		if parent == nil {
			st.markedBlob, st.differing = blobUse{}, nil
		}
		st.Restorable, st.Verified, st.verifyDue = Range{}, time.Time{}, time.Time{}
	})
	if parent != nil && parent.head.generation == r.generation {
		st.describe(parent)
	}
}

// lost records the end of a run that cannot be continued.
func (st *state) lost() {
	st.behind(time.Now())
	st.update(func(st *state) { st.Run = "" })
}

// describe records what the archive holds for the current run.
func (st *state) describe(h *history) {
	var restorable Range
	if ranges := h.ranges(); len(ranges) > 0 && ranges[len(ranges)-1].Through == h.head.last && !h.awaitsBase() {
		restorable.From = ranges[len(ranges)-1].From
	}
	var due time.Time
	if b := h.newestBase(); b != nil {
		due = b.verifyDue()
	}
	st.update(func(st *state) { st.Restorable, st.Verified, st.verifyDue = restorable, h.verified(), due })
}

func (st *state) behind(since time.Time) {
	st.update(func(st *state) { st.behindSince = cmp.Or(st.behindSince, since) })
}

// waiting records the oldest transaction that is not archived.
func (st *state) waiting(tid storage.TID) {
	st.update(func(st *state) {
		if tid.Time().Before(time.Now()) { // tids can be ahead of the clock
			st.behindSince = tid.Time()
		}
	})
}

func (st *state) caughtUp() { st.update(func(st *state) { st.behindSince = time.Time{} }) }

func (st *state) uploaded(bytes int64) {
	st.update(func(st *state) { st.UploadedBytes, st.LastUpload = st.UploadedBytes+bytes, time.Now() })
}

func (st *state) advanced(tid storage.TID, lostBlobs int64) {
	st.update(func(st *state) { st.Archived, st.LostBlobs = tid, st.LostBlobs+lostBlobs })
}

// report records the result of an attempt, and logs the first of consecutive failures.
func (st *state) report(task int, err error) {
	if errtype.Is[*storage.CorruptError](err) {
		err = &hintedError{kind: errors.Join(err, errCorruptSource), text: err.Error(), hint: repairSourceHint}
	}
	var before error
	st.update(func(st *state) {
		before, st.failures[task] = st.failures[task], err
		if err != nil {
			st.Errors++
		}
		if task == taskUpkeep && before == nil {
			st.failingSince = time.Now()
		}
	})
	if err != nil && (before == nil || Hint(before) != Hint(err)) {
		st.log.Warn("backup failed", "err", err, "hint", Hint(err))
	} else if err == nil && before != nil {
		st.log.Info("backup resumed")
	}
}

func (st *state) packLimit() (storage.TID, error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	switch {
	case st.Run != "":
		return st.Archived, nil
	case st.isEmpty:
		return 0, nil
	case st.failures[taskLog] != nil:
		return 0, st.failures[taskLog]
	case st.awaitsOwner != nil:
		return 0, st.awaitsOwner
	}
	return 0, errors.New("the archiver has not read the archive yet")
}

// whyStalled returns why the log is not being archived continuously, or nil.
func (st *state) whyStalled() error {
	st.mu.Lock()
	defer st.mu.Unlock()
	if !st.running {
		return errors.New("the archiver is not running")
	}
	return st.failures[taskLog]
}

// ownRun returns the open run, if any, or an error if the archive is another database's.
func (st *state) ownRun() (string, error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.Run, onlyIf(errors.Is(st.failures[taskLog], ErrForeign), st.failures[taskLog])
}

// Status returns the state of the archiver. It does not block.
func (ar *Archiver) Status() Status {
	st := ar.state
	st.mu.Lock()
	defer st.mu.Unlock()
	s := st.Status
	if !st.isCurrentLocked(st.generation) {
		s.Restorable, s.Verified = Range{}, time.Time{}
	}
	if s.Restorable.From != 0 {
		s.Restorable.Through = s.Archived
	}
	if !st.behindSince.IsZero() {
		s.Lag = storage.Duration(max(0, time.Since(st.behindSince)))
	}
	if err := cmp.Or(st.failures[:]...); err != nil && !errors.Is(err, errNoRoom) { // that does not stop the backup
		s.LastError, s.Hint = err.Error(), Hint(err)
	}
	s.Alerts = st.alertsLocked(s)
	return s
}

func (st *state) alertsLocked(s Status) (alerts []Alert) {
	add := func(kind string, err error) {
		if err != nil {
			alerts = append(alerts, Alert{Kind: kind, Text: err.Error(), Hint: Hint(err)})
		}
	}
	failure := func(kinds ...error) error {
		for _, err := range st.failures {
			if slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) }) {
				return err
			}
		}
		return nil
	}
	add(AlertRefused, failure(ErrNotArchive, ErrForeign, ErrKey, ErrVersion))
	if limit := time.Minute + 3*st.interval; time.Duration(s.Lag) > limit {
		cause := "uploads are slow"
		if s.Run == "" {
			cause = "it is still checking the archive and its owner, which takes about 30 s after an adoption"
		}
		add(AlertLag, newError(nil, s.Hint, "the backup is more than %v behind: %s", limit, cmp.Or(s.LastError, cause)))
	}
	upkeep := st.failures[taskUpkeep]
	if upkeep != nil && s.Run != "" && s.Restorable.From == 0 {
		add(AlertNoBase, fmt.Errorf("the latest state cannot be restored: %w", upkeep))
	}
	if err := failure(errCorruptSource); err != nil {
		add(AlertCorrupt, err)
	} else if st.marked != 0 {
		add(AlertCorrupt, newError(nil, repairSourceHint, "transaction %v was damaged when it was archived, and a restore has that damage", st.marked))
	} else if blob := st.markedBlob; blob.TID != 0 {
		add(AlertCorrupt, newError(nil, repairBlobHint, "the blob of object %.16s in transaction %v was damaged when it was archived, and a restore has that damage",
			blob.OID, blob.TID.tid()))
	} else {
		add(AlertCorrupt, st.disputed)
	}
	add(AlertDamaged, st.damage)
	if s.LostBlobs > 0 {
		add(AlertLostBlobs, newError(nil, `"zeoraid verify" lists them`,
			"the backup lacks %s that the database has lost", present.Count(s.LostBlobs, "blob", "blobs")))
	}
	add(AlertBlobsDiffer, st.differing)
	add(AlertClones, st.clones)
	add(AlertWentBack, st.undecided)
	if err := failure(errNoRoom); err != nil {
		add(AlertOverdue, fmt.Errorf("verification is overdue: %w", err))
	} else if !st.verifyDue.IsZero() && time.Since(st.verifyDue) > day {
		add(AlertOverdue, fmt.Errorf("verification has been overdue since %s", st.verifyDue.UTC().Format(time.RFC3339)))
	} else if upkeep != nil && time.Since(st.failingSince) > day {
		add(AlertUpkeep, upkeep)
	}
	return alerts
}
