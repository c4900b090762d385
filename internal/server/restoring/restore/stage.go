package restore

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"sync"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/staging"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/storage"
)

const blobsHint = "to restore without the blobs, add -allow-missing-blobs; or choose another time with -at, or another source with -from"

// Staging returns the place for the staged data of a backend.
func Staging(f *config.FileStorage) staging.Backend {
	return staging.Backend{Path: f.Path, BlobDir: f.BlobDir, UseUmask: f.UseUmask}
}

// stage makes the chosen history of m ready for the server, and removes other staged data.
func (p *Plan) stage(ctx context.Context, m *Mirror, job transfer.Job, step func(string)) error {
	if m.Chosen != nil {
		if err := p.stageAny(ctx, m, job, step); err != nil {
			return err
		}
	}
	for _, s := range m.Sources {
		hasNewStagedData := s == m.target && m.Choice.Staged
		if s.isLocalFile() && !s.unreadable() && !hasNewStagedData {
			if err := Staging(s.file()).Discard(); err != nil {
				job.Warn(fmt.Sprintf("cannot remove the staged data of %v: %v", s, err))
			}
		}
	}
	return nil
}

// stageAny stages the chosen source or, if that fails, another source that has the same state. The plan cannot choose
// better, because damage and missing blobs show only when all of a source is read.
func (p *Plan) stageAny(ctx context.Context, m *Mirror, job transfer.Job, step func(string)) error {
	chosen := m.Chosen
	firstErr := p.stageChosen(ctx, m, job, step)
	err := firstErr
	isDamaged := errtype.Is[*storage.CorruptError](firstErr)
	lacksBlobs := errtype.Is[*missingBlobsError](firstErr)
	for _, s := range m.equivalentSources {
		if err == nil || ctx.Err() != nil {
			break
		}
		if s.Host != "" {
			hint := p.adviceToRunOn(s.Host)
			if lacksBlobs { // that host may lack the blobs too, and would then name this host
				hint = "all hosts may lack the same blobs: " + blobsHint + "; or, only if you have not tried it there yet, " + hint
			} else if isDamaged {
				hint = "to accept the damage, run: " + p.commandFrom(m, chosen) + "; or, " + hint
			}
			return location.Refuse(hint, "%v: %w; %v has the same state", chosen, firstErr, s)
		}
		job.Warn(fmt.Sprintf("mirror %s: %v: %v; trying %v", m.Name, m.Chosen, err, s))
		m.Chosen = s
		if m.hasReplacedBlobs(s) {
			job.Warn(p.describeReplacedBlobs(m))
		}
		if err = p.open(ctx, m); err == nil {
			s.close()
			s.End = m.Choice.End
			err = p.assignMirror(m)
		}
		if err == nil {
			err = p.stageChosen(ctx, m, job, step)
		}
	}
	switch {
	case err == nil:
		return nil
	case isDamaged && chosen.archive == nil && !m.chosenByName:
		return location.Refuse("choose an earlier time or, to accept the damage, run: "+p.commandFrom(m, chosen),
			"no source is intact: %w", firstErr)
	case lacksBlobs && chosen.Rescued:
		return location.Refuse(blobsHint, "the blobs were deleted too: %w", firstErr)
	case lacksBlobs:
		return location.Refuse(blobsHint, "%w", firstErr)
	}
	if offer := p.offerComplete(ctx, m, err); offer != "" {
		return location.Refuse(offer, "%w", firstErr)
	}
	return firstErr
}

// stageChosen copies the chosen source beside the target. If the source is a backend that is restored in place, it checks
// the log and the blobs instead.
func (p *Plan) stageChosen(ctx context.Context, m *Mirror, job transfer.Job, step func(string)) error {
	s, c := m.Chosen, m.Choice
	m.restoresDamage = false
	m.Choice.Origin = opening.Origin{}
	if s.Kind == Saved {
		if err := savedlog.Verify(s.Name); err != nil && !m.chosenByName {
			return err
		} else if err != nil {
			job.Warn(err.Error())
		}
	}
	chooser := p.newBlobChooser(ctx, m, job.Warn)
	if chooser != nil {
		defer chooser.close()
		job.ChooseBlob = chooser.opener
	}
	if c.Staged {
		step(fmt.Sprintf("mirror %s: copying %v", m.Name, s))
		err := m.copyChosen(ctx, job, step)
		isRelatedArchive := s.archive != nil && !s.Foreign
		isOwnBackup := isRelatedArchive && (s.isBackup() || p.owns(ctx, m, s.archive))
		if !isOwnBackup {
			m.Choice.Origin = opening.Origin{}
		}
		if err == nil && s.archive != nil {
			m.Choice.Origin.Siblings = examine.Siblings(ctx, s.archive, archive.Target{At: c.End, Run: s.place.Run}, job.Warn)
		}
		return err
	}
	// Refuse a damaged log if another source has the same state, because the other backends and the archives would be made
	// equal to the damaged log.
	mustBeIntact := len(m.equivalentSources) > 0
	blobDir := s.place.BlobDir
	needsCheck := mustBeIntact || blobDir != ""
	if s.file() == nil || c.End == 0 || !needsCheck {
		return nil
	}
	log, err := s.place.OpenSource(ctx, archive.Target{}, new(location.Check))
	if err != nil {
		return err
	}
	defer log.Close()
	step(fmt.Sprintf("mirror %s: verifying %v", m.Name, s))
	var tolerate func()
	if !mustBeIntact {
		tolerate = sync.OnceFunc(func() {
			job.Warn(fmt.Sprintf("mirror %s: %v has damaged transactions; afterwards, run: %s", m.Name, s, p.repairCommand(m)))
		})
	}
	kept := records(ctx, log, c.End, tolerate)
	if chooser != nil {
		kept = chooser.refusingDecay(ctx, kept)
	}
	gaps := make(staging.Gaps)
	if err := gaps.Find(blobDir, kept); err != nil {
		isFatal := mustBeIntact || ctx.Err() != nil || errtype.Is[*location.Refusal](err)
		if isFatal {
			return err
		}
		job.Warn(fmt.Sprintf("mirror %s: cannot check all blobs of %v: %v", m.Name, s, err))
	}
	if len(gaps) == 0 {
		return nil
	}
	if err = m.completeBlobs(ctx, log, s.place, gaps, job, step); err == nil {
		job.Warn(fmt.Sprintf("mirror %s: backends may still lack blobs; afterwards, run: %s", m.Name, p.repairCommand(m)))
	}
	return err
}

// records yields the records of log up to through, without their blobs. It calls tolerate for each damaged transaction. If
// tolerate is nil, damage is an error.
func records(ctx context.Context, log storage.Storage, through storage.TID, tolerate func()) iter.Seq2[storage.Record, error] {
	ctx = loadhint.IgnoreBlobs(ctx)
	open := func(ctx context.Context) iter.Seq2[*storage.Transaction, error] { return log.Iterate(ctx, 0, through) }
	transactions := func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range open(ctx) {
			if err == nil && compare.IsDamaged(txn) {
				tolerate()
			}
			if !yield(txn, err) {
				return
			}
		}
	}
	if tolerate == nil {
		transactions = compare.Verified(ctx, log, open)
	}
	return func(yield func(storage.Record, error) bool) {
		for rec, err := range staging.Records(transactions) {
			if !yield(rec, cmp.Or(err, ctx.Err())) {
				return
			}
		}
	}
}
