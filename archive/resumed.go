package archive

// A machine that resumes from a snapshot of its memory is still in its old run, which may have grown since. Its
// next segment would seem to cover the later ones, so a restore would skip them and a merge delete them. No clock
// shows such a return reliably. A session therefore looks at the end of its run before each upload, and once a
// minute. If that has moved, the next run finds the loss as it does after a boot (rules B1, B19).
//
// A server that was restarted after the snapshot takes its own later run for a clone's, until it is restarted again.
// A cluster that has changed its leader since notices the loss only within an hour of its next commit.

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// claimPollsPerLook is the time between two looks, as a multiple of Archiver.claimPoll.
const claimPollsPerLook = 6

// runEnd is what a session knows about the end of its run.
type runEnd struct {
	offered atomic.Uint64          // the last transaction of any upload, because one that has failed may be stored
	listed  atomic.Pointer[string] // the key of the last segment in a listing
}

// appendLog uploads b as the next segment. Its contents are fixed before the check, so a machine that resumes
// after the check only repeats an upload.
func (s *session) appendLog(ctx context.Context, b *builder) (segment, error) {
	if err := s.checkEnd(ctx); err != nil {
		return segment{}, err
	}
	s.end.offered.Store(max(s.end.offered.Load(), uint64(b.through)))
	return b.uploadLog(ctx, s.run.id, s.position())
}

// checkEnd returns errDiverged if the run has a transaction that this session has not uploaded.
func (s *session) checkEnd(ctx context.Context) error {
	objects, err := s.listEnd(ctx)
	if err != nil {
		return err
	}
	var last segment
	for _, o := range objects {
		if seg, ok := parseSegment(o, path.Base(o.Key)); ok && seg.through > last.through {
			last = seg
		}
	}
	if last.Key != "" {
		s.end.listed.Store(&last.Key)
	}
	return s.checkOffered(last.through)
}

// checkOffered is checkEnd for the end that a listing has shown.
func (s *session) checkOffered(end storage.TID) error {
	if end > max(s.position(), storage.TID(s.end.offered.Load())) {
		return fmt.Errorf("%w: it has later transactions than this process has archived, up to %s", errDiverged, when(end))
	}
	return nil
}

// listEnd lists at least the last segments of the run. It lists all if a merge has replaced the one that it
// knows, or if the store cannot start there.
func (s *session) listEnd(ctx context.Context) ([]Object, error) {
	prefix := "log/" + s.run.id + "/"
	if known := s.end.listed.Swap(nil); known != nil {
		objects, _ := s.a.list(loadhint.ListAfter(ctx, strings.TrimSuffix(*known, segmentSuffix)), prefix)
		if slices.Contains(keysOf(objects), *known) {
			return objects, nil
		}
	}
	return s.a.list(ctx, prefix)
}

// watchEnd notices later transactions while the source is idle too. If the server had been restarted after the
// snapshot, they are in a later run, which the periodic tasks examine. It returns nil when ctx is done, or the
// reason why the run must end. The uploads and those tasks report a failing store.
func (s *session) watchEnd(ctx context.Context) error {
	for newest := s.run.id; backoff.Sleep(ctx, claimPollsPerLook*s.claimPoll) == nil; {
		if err := s.checkEnd(ctx); errors.Is(err, errDiverged) {
			return err
		} else if err != nil {
			continue
		}
		if runs, err := s.a.loadRuns(ctx); err == nil && len(runs) > 0 && runs[len(runs)-1].id != newest {
			// An adoption can end a refusal of commits, so it must not wait for the hours that a base takes.
			if err := s.checkRuns(runs); err != nil {
				return err
			}
			newest = runs[len(runs)-1].id
			signal(s.contested)
		}
	}
	return nil
}

// isOutrun reports whether another run has continued this one as if it had ended, other than that of a later leader.
func (s *session) isOutrun(current *history) bool {
	head := current.head
	return compareRuns(head, s.run) > 0 && head.Term <= s.source.Term && head.last > s.position()
}
