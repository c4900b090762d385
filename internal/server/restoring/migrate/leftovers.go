package migrate

// Versions up to 0.7 left all notes in the state directory when they converted a server to a cluster. The converted host
// therefore hands its referrers to the cluster, whether it leads or not (rule K21).

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/storage"
)

// finishAdoption passes any referrers in the state directory of a host to save, and then sets the leftover files aside.
// It fails only if save does. After a failure of the disk, the next term or start of this host tries again.
func (m Mirror) finishAdoption(ctx context.Context, logger *slog.Logger, save func(referrers json.RawMessage) error) error {
	type found struct {
		files []string
		notes notes
	}
	disk := diskguard.New(m.StateDir)
	left, err := diskguard.Call(ctx, disk, limits.DiskTimeout, func() (f found, err error) {
		if f.files = m.standaloneFiles(); f.files == nil || statedir.HasRecord(m.StateDir) {
			return found{}, nil
		}
		f.notes, err = m.readNoteFiles(slog.New(slog.DiscardHandler)) // the other notes are outdated anyway
		return f, err
	}, nil)
	if left.files != nil && err == nil {
		if referrers := left.notes[statekinds.Referrers]; referrers != nil {
			if err := save(referrers); err != nil {
				return err
			}
		}
		err = disk.Do(ctx, limits.DiskTimeout, func() error { return m.setAside(left.files...) })
	}
	if err != nil {
		logger.Warn("cannot move the notes of the standalone server to the cluster", "err", err)
	}
	return nil
}

// HandOverReferrers is [Mirror.finishAdoption] for all mirrors of a standby. send gets one referrer at a time, and
// passes it to InheritReferrer on the leader. The result is false if the call must be repeated.
func HandOverReferrers(
	ctx context.Context, mirrors []Mirror, logger *slog.Logger, send func(mirror, referrer string, entry json.RawMessage) error,
) bool {
	isDone := true
	for _, m := range mirrors {
		err := m.finishAdoption(ctx, logger, func(referrers json.RawMessage) error {
			var entries map[string]json.RawMessage
			if err := json.Unmarshal(referrers, &entries); err != nil {
				return err
			}
			for referrer, entry := range entries {
				if err := send(m.Name, referrer, entry); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			logger.Debug("cannot hand the referrers of the standalone server to the leader; will retry", "storage", m.Name, "err", err)
			isDone = false
		}
	}
	return isDone
}

// InheritReferrer makes the leader's open mirror s remember a referrer, and returns once that is stored. removed is the result
// of [RemovedMirrors].
func InheritReferrer(ctx context.Context, s storage.Storage, mirror, referrer string, entry json.RawMessage, removed []string) error {
	known := siblings.Of(s)
	if known == nil {
		return fmt.Errorf("mirror %q is not open", mirror)
	}
	// The cluster has served the removed mirrors, so it knows better whether they refer to this one.
	if slices.Contains(removed, referrer) {
		return nil
	}
	return known.Inherit(ctx, referrer, entry)
}
