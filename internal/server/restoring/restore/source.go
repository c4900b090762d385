package restore

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/reports/txnlog"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// countTimeout bounds a count of transactions, which on a large log would take as long as a restore.
	countTimeout = 2 * time.Second
	// maxSaved is how many of a backend's saved histories are examined, newest first. -from can also name an older one.
	maxSaved = 20
	// maxAhead exceeds the time by which tids are ahead of the clock after several restarts.
	maxAhead = 5 * time.Minute
)

// diskHangs is a value of [Source.Unwritable].
const diskHangs = "its disk does not respond"

var errInstalling = errors.New("an earlier restore has not finished replacing it; start the server to complete that")

// Kind is the kind of a [Source].
type Kind string

// The kinds of sources.
const (
	Backend Kind = "backend"
	Backup  Kind = "backup"
	Saved   Kind = "saved history" // set aside by an earlier restore, forced start or rollback
	Other   Kind = "source"        // named by -from, and not in the configuration
)

// Source is a place that may hold a history of one mirror. Hosts exchange it, so it may only gain fields.
type Source struct {
	Kind Kind   `json:"kind"`
	Name string `json:"name"`
	Host string `json:"host,omitempty"` // empty if this machine reads it
	// Last is the source's last transaction. End is its last transaction at the requested time, or 0 if the source lacks
	// that state.
	Last  storage.TID `json:"last"`
	End   storage.TID `json:"end"`
	Blank bool        `json:"blank,omitempty"` // see [compare.Blank]
	// Packed means that the source has been packed beyond the requested time.
	Packed bool `json:"packed,omitempty"`
	// Problem is why the source cannot be read, or lacks the requested state.
	Problem string `json:"problem,omitempty"`
	// Discards are the source's transactions that the restored database will not have.
	Discards Span `json:"discards,omitzero"`
	// Forked means that the source has diverged: its history neither contains the restored one nor is a prefix of it.
	Forked bool `json:"forked,omitempty"`
	// Rescued means that the source is the saved copy of a deleted backend, and not a history that an operator has set
	// aside.
	Rescued bool `json:"rescued,omitempty"`
	// Foreign means that it is an archive of another database than the mirror's.
	Foreign bool `json:"foreign,omitempty"`
	// BlobsReplaced means that it is a saved history whose backend has since given earlier blobs other contents.
	BlobsReplaced bool `json:"blobs_replaced,omitempty"`
	// Unwritable is why the server cannot write to a backend.
	Unwritable string `json:"unwritable,omitempty"`

	place   location.Location
	member  *config.Storage  // the section of a local backend, or of the backend beside which a saved history lies
	log     storage.Storage  // nil if it is not open
	archive *archive.Archive // nil unless it is a readable archive

	timelines   []archive.Timeline // of that archive, the current one first
	prePackPath string             // the Data.fs.old of a local backend, which need not exist
	isTail      bool               // it is a local saved history that takes its beginning from other files
}

// Span describes consecutive transactions.
type Span struct {
	Count   int64       `json:"count"`
	AtLeast bool        `json:"at_least,omitempty"` // not all were counted
	First   storage.TID `json:"first,omitempty"`
	Last    storage.TID `json:"last,omitempty"`
}

// String returns the kind, the name and any other host.
func (s *Source) String() string {
	if s.Host != "" {
		return string(s.Kind) + " " + s.Name + " on host " + s.Host
	}
	return string(s.Kind) + " " + s.Name
}

func (s *Source) hasData() bool { return s.Last != 0 && !s.Blank }

// isLive reports whether s is a backend or backup with data.
func (s *Source) isLive() bool { return s.hasData() && (s.Kind == Backend || s.Kind == Backup) }

func (s *Source) isBackup() bool { return s.Kind == Backup }

// isLocalFile reports whether s is a writable file backend on this machine.
func (s *Source) isLocalFile() bool { return s.Kind == Backend && s.file() != nil }

// isOnRunningHost reports whether another host has read s.
func (s *Source) isOnRunningHost() bool { return s.Host != "" && !s.unreadable() }

func (s *Source) unreadable() bool { return s.Last == 0 && s.Problem != "" }

// file returns the section of a writable local file backend, or nil.
func (s *Source) file() *config.FileStorage {
	if s.member != nil {
		if f, ok := s.member.Kind.(*config.FileStorage); ok && !f.ReadOnly {
			return f
		}
	}
	return nil
}

func (s *Source) close() {
	if s.log != nil {
		_ = s.log.Close() // nothing was written
		s.log = nil
	}
}

// examine opens s, fills in its fields, and returns s. It abandons a disk that hangs. at is the requested time, or 0 for
// the latest state.
func (s *Source) examine(ctx context.Context, at storage.TID, open func(context.Context) (storage.Storage, error)) *Source {
	s.close()
	found, err := examine.Open(ctx, open)
	if err == nil && !found.Missing {
		s.log = found.Storage
		s.Last = found.Last
		s.Blank = found.Blank
		err = s.findEnd(ctx, at)
	}
	if err != nil {
		s.Problem = err.Error()
	}
	return s
}

// findEnd sets s.End to the last transaction at or before at, or to s.Last if at is 0. It returns an error if s lacks that
// state.
func (s *Source) findEnd(ctx context.Context, at storage.TID) (err error) {
	ctx, cancel := deadline.WithTimeout(ctx, examine.Timeout)
	defer cancel()
	if at == 0 || at >= s.Last {
		s.End = s.Last
		return nil
	}
	if _, s.Packed, err = compare.FirstFrom(ctx, s.log, at+1, s.Last); s.Packed || err != nil {
		return cmp.Or(err, errors.New("it has been packed beyond that time"))
	}
	for s.End, err = range compare.Backward(ctx, s.log, at) {
		return err
	}
	return errors.New("it begins after that time")
}

func (s *Source) isInstalling() bool { return s.file() != nil && Staging(s.file()).Installing() }

func (s *Source) openPlace(ctx context.Context) (storage.Storage, error) {
	if s.isInstalling() {
		return nil, errInstalling
	}
	if s.Kind == Backend {
		return examine.BackendFile(ctx, s.place)
	}
	return s.place.Open(ctx, false)
}

// examineArchive is like examine. An archive can have states that are later than the end of its current timeline.
func (s *Source) examineArchive(ctx context.Context, at storage.TID) *Source {
	a, err := examine.OpenArchive(ctx, s.place, examine.ArchiveTimeout)
	s.archive = a.Archive
	s.Last = a.Last
	s.timelines = a.Timelines
	if s.Last != 0 {
		point := &location.Archived{Archive: a.Archive, Target: archive.Target{At: at, Run: s.place.Run, BaseBefore: s.place.BaseBefore}}
		var blank bool
		blank, err = examine.Ask(ctx, func(ctx context.Context) (bool, error) {
			if err := point.Refresh(ctx); err != nil {
				return false, err
			}
			if point.Point.TID != a.Last {
				return false, nil
			}
			isBlank, _ := compare.Blank(ctx, point) // the copy reports damage
			return isBlank, nil
		})
		if err == nil {
			s.log = point
			s.End = point.Point.TID
			s.Blank = blank
			s.place.Run = point.Point.Run
		}
	}
	if err != nil {
		s.Problem = err.Error()
	}
	return s
}

// localSources examines the backends of a mirror on this machine, and the histories saved beside them.
func localSources(ctx context.Context, cfg *config.Config, mirror string, here *config.Mirror, at storage.TID) (all []*Source) {
	for i, v := range here.Members {
		s := &Source{Kind: Backend, Name: v.Name, member: &here.Members[i]}
		f, isFile := v.Kind.(*config.FileStorage)
		if !isFile {
			all = append(all, s.examine(ctx, at, func(ctx context.Context) (storage.Storage, error) {
				backends, err := running.Backends(cfg, mirror, nil, nil, slog.New(slog.DiscardHandler))
				if err != nil {
					return nil, err
				}
				return backends[slices.IndexFunc(backends, func(b storage.Backend) bool { return b.Name == v.Name })].Open(ctx)
			}))
			continue
		}
		s.place = location.Location{Kind: location.File, Target: f.Path, Options: location.Options{BlobDir: f.BlobDir}}
		all = append(all, s.examine(ctx, at, s.openPlace))
		var err error
		probe := func(context.Context) (string, error) { return whyUnwritable(f), nil }
		if s.Unwritable, err = deadline.Call(ctx, deadline.Abandoning(examine.Timeout), probe); err != nil {
			s.Unwritable = diskHangs
		}
		if s.Unwritable != diskHangs {
			s.prePackPath, _ = examine.Ask(ctx, func(context.Context) (string, error) { return mounts.Resolve(f.Path) + ".old", nil })
		}
		paths, _ := deadline.Call(ctx, deadline.Abandoning(examine.Timeout), func(context.Context) ([]string, error) {
			if s.isInstalling() { // the blobs of its saved histories are being moved too
				return nil, nil
			}
			return savedFiles(f.Path, savedlog.Spare(here.StateDir, v.Name)), nil
		})
		// A saved history is no candidate for a time after it was set aside, which the modification time of its note
		// shows. That time says nothing about a tid in the future, so the backend's own tids decide then.
		tidsDecide := packtime.Ahead(at, time.Now()) && s.End != 0 && s.Last > at
		for _, path := range slices.Backward(paths) {
			// The file alone shows which times it covers. Its whole history is opened only if it is chosen.
			saved := &Source{Kind: Saved, Name: path, member: s.member, place: location.Location{Kind: location.File, Target: path}}
			saved.examine(ctx, at, saved.openPlace).close()
			note, _ := savedlog.ReadNote(path) // opening its history reports the error
			saved.Rescued = note.Deleted
			saved.isTail = note.After != 0
			saved.BlobsReplaced = savedlog.HasReplacedBlobs(path)
			mayBeOutdated := !saved.Rescued && at > saved.Last && !tidsDecide
			notePath := path + savedlog.NoteSuffix
			noteInfo, err := os.Stat(notePath)
			wasSavedEarlier := err == nil && at.Time().After(noteInfo.ModTime().Add(maxAhead))
			if mayBeOutdated && wasSavedEarlier {
				saved.End = 0 // it was no longer served at the requested time
			}
			all = append(all, saved)
		}
	}
	return all
}

// savedFiles returns the newest saved histories of a backend: beside its data file, and in each place where the server
// saves a deleted data file.
func savedFiles(dataFS, spare string) (all []string) {
	var seen []string
	for _, place := range slices.Concat([]string{dataFS, spare}, savedlog.Places(mounts.Resolve(dataFS))) {
		resolved := filepath.Join(mounts.Resolve(filepath.Dir(place)), filepath.Base(place))
		if !slices.Contains(seen, resolved) {
			paths := location.SavedFiles(place)
			all = append(all, paths[max(0, len(paths)-maxSaved):]...)
			seen = append(seen, resolved)
		}
	}
	return all
}

// resolve returns the history of the archive s up to at, or its current timeline if at is 0. It returns nil if s is not an
// archive, or if that history cannot be read.
func (s *Source) resolve(ctx context.Context, at storage.TID) (log storage.Storage, end storage.TID) {
	return s.resolveRun(ctx, "", at)
}

// currentTimeline returns the current timeline of the archive s. It returns nil if s is not a readable archive.
func (s *Source) currentTimeline(ctx context.Context) storage.Storage {
	log, _ := s.resolve(ctx, 0)
	return log
}

// resolveRun is like resolve, within one timeline.
func (s *Source) resolveRun(ctx context.Context, run string, at storage.TID) (log storage.Storage, end storage.TID) {
	if s.archive == nil {
		return nil, 0
	}
	history := &location.Archived{Archive: s.archive, Target: archive.Target{At: at, Run: run}}
	if _, err := examine.Ask(ctx, func(ctx context.Context) (any, error) { return nil, history.Refresh(ctx) }); err != nil {
		return nil, 0
	}
	return history, history.Point.TID
}

// hasTransaction reports whether the requested state of s includes the transaction tid.
func (s *Source) hasTransaction(ctx context.Context, tid storage.TID) bool {
	return tid <= s.End && examine.Has(ctx, s.log, tid)
}

// mayHaveHad reports whether the history of s has the transaction tid, or a pack may have removed it.
func (s *Source) mayHaveHad(ctx context.Context, tid storage.TID) bool {
	return examine.MayHaveHad(ctx, s.log, tid, s.End)
}

// countAfter sets s.Discards to the transactions after end in log, which is the whole history of s, and sets s.Forked. If
// log lacks the transaction end, the histories may have diverged earlier, and the count is only a lower bound.
func (s *Source) countAfter(ctx context.Context, log storage.Storage, end storage.TID) {
	s.Discards = countSpan(ctx, log, end, s.Last)
	if log != nil && s.Last > end {
		found, packed, _ := examine.FirstFrom(ctx, log, end, s.Last)
		lacksEnd := found != end
		s.Discards.AtLeast = s.Discards.AtLeast || lacksEnd
		s.Forked = lacksEnd && !packed
	}
}

// HasClientCommit reports whether log has a transaction later than after that no forced start has written. It also returns
// true if log cannot be read.
func HasClientCommit(ctx context.Context, log storage.Storage, after storage.TID) bool {
	return hasClientCommit(ctx, log, after, storage.MaxTID)
}

func hasClientCommit(ctx context.Context, log storage.Storage, after, through storage.TID) bool {
	ctx, cancel := deadline.WithTimeout(ctx, examine.Timeout)
	defer cancel()
	for txn, err := range log.Iterate(ctx, after+1, through) {
		if err != nil || string(txn.Description) != compare.ForcedDescription {
			return true
		}
	}
	return false
}

// countSpan describes the transactions of log that follow after, up to through.
func countSpan(ctx context.Context, log storage.Storage, after, through storage.TID) Span {
	if after >= through {
		return Span{}
	}
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	span := Span{Last: through, AtLeast: log == nil}
	if log != nil {
		for batch, err := range txnlog.Search(ctx, log, txnlog.Filter{Since: after + 1, Until: through}) {
			span.AtLeast = err != nil
			if len(batch.Entries) > 0 {
				span.Count += int64(len(batch.Entries))
				span.First = cmp.Or(span.First, batch.Entries[0].TID)
			}
		}
	}
	span.Count = max(span.Count, 1)
	return span
}
