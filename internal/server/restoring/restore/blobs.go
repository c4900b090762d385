package restore

// The log of a source can be intact while blobs are missing or damaged. A restore takes such blobs from the other sources,
// and gives up no commit for a state whose blobs no source has (rule O16).

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/staging"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// servedBlobsTimeout bounds the search in one served mirror, because the preview is also the list of histories.
const servedBlobsTimeout = 5 * time.Second

// missingBlobsError reports that the restored state would have blobs that cannot be read.
type missingBlobsError struct {
	count   int
	example compare.BlobID
}

func (e *missingBlobsError) Error() string {
	return fmt.Sprintf("no source that this machine reads has %d of the blobs of that state, such as that of object %v", e.count, e.example.OID)
}

// checkBlobDirs refuses a file with blobs that was named without its blob directory. It reads the file only briefly,
// because the copy refuses such a file too.
func (p *Plan) checkBlobDirs(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	for _, m := range p.restored() {
		s := m.Chosen
		isBareFile := s.Kind == Other && s.place.Kind == location.File && s.place.BlobDir == ""
		if !isBareFile {
			continue
		}
		for rec, err := range records(ctx, s.log, s.End, func() {}) {
			if err != nil {
				break
			} else if pickleref.IsBlob(rec.Data) {
				return location.Refuse("specify it with -blob-dir",
					"mirror %s: %v has blobs, such as object %v, but no blob directory", m.Name, s, rec.OID)
			}
		}
	}
	return nil
}

// checkBlobWriters refuses to restore a mirror that shares a blob directory with another running storage (rule K10).
func (p *Plan) checkBlobWriters(ctx context.Context) error {
	for _, m := range p.restored() {
		for _, s := range m.Sources {
			isChanged := s == m.target || !m.isDisabled(s)
			if !s.isLocalFile() || !isChanged || s.Unwritable == diskHangs {
				continue
			}
			refusal, _ := deadline.Call(ctx, deadline.Abandoning(examine.Timeout), func(context.Context) (error, error) {
				return Staging(s.file()).CheckOwnBlobDir(p.Running), nil
			}) // a disk that hangs blocks no restore
			if refusal != nil {
				return fmt.Errorf("mirror %s: %v: %w", m.Name, s, refusal)
			}
		}
	}
	return nil
}

// warnOfBackupGaps warns of the blobs that a chosen archive lacks. It reads only briefly, and ignores errors, because the
// copy reports both missing blobs and errors.
func (p *Plan) warnOfBackupGaps(ctx context.Context) error {
	for _, m := range p.restored() {
		a, ok := m.Chosen.log.(*location.Archived)
		if !ok {
			continue
		}
		point := a.Point
		brief, cancel := context.WithTimeout(ctx, servedBlobsTimeout)
		sum, _ := examine.Ask(brief, func(ctx context.Context) (archive.Summary, error) {
			sum, _ := point.Check(ctx)
			return sum, nil
		})
		var offer string
		if sum.MissingBlobs > 0 {
			offer = p.offerComplete(brief, m, archive.ErrMissingBlob)
		}
		cancel()
		if sum.LostBlobs+sum.MissingBlobs > 0 {
			p.warn("mirror %s: %v lacks %d of its blobs; unless another source on this machine has them, clients cannot read them; %s",
				m.Name, m.Chosen, sum.LostBlobs+sum.MissingBlobs, cmp.Or(offer, "an earlier state, chosen with -at, may be complete"))
		}
		if others := p.offerOtherSites(m); offer != "" && others != "" {
			p.warn("%s", others)
		}
	}
	return nil
}

// offerComplete returns the advice to preview the latest complete state of the archive that was chosen for m, or "".
func (p *Plan) offerComplete(ctx context.Context, m *Mirror, failure error) string {
	s, flags := m.Chosen, p.Flags
	if s.archive == nil {
		return ""
	}
	affected := filter(p.Mirrors, func(other *Mirror) bool {
		isLost := other.Chosen != nil && other.Chosen.archive != nil
		isNamed := other.chosenByName || slices.Contains(p.Only, other.Name)
		isIncluded := isNamed || (len(p.Only) == 0 && isLost)
		return other == m || (isIncluded && p.siteMap.Related(m.Name, other.Name))
	})
	if len(affected) < len(filter(p.Mirrors, p.covers)) { // -at would also take healthy mirrors and other sites back
		flags = p.flagsFor(affected)
	}
	target := archive.Target{At: m.Choice.End, Run: s.place.Run, BaseBefore: s.place.BaseBefore}
	return location.OfferComplete(ctx, s.archive, target, failure, func(last, until storage.TID) string {
		at := last.String()
		if len(affected) > 1 { // the other mirrors may have many commits after the last commit of m
			at = pointintime.Format(until, time.Local)
		}
		return Command(p.Config, location.WithAt(flags, at)...)
	})
}

// repairCommand returns the command with which the server fills the gaps of all backends of m, also from its backups.
func (p *Plan) repairCommand(m *Mirror) string {
	return cmdline.Build("verify", "-repair", "-config", cmdline.Path(p.Config.Path), "-mirror", m.Name)
}

// checkServedBlobs sets Mirror.Repair for each mirror whose log needs no restore, but which lacks blobs. A server notices
// deleted blob files only when it verifies them, and reports the mirror as optimal until then.
func (p *Plan) checkServedBlobs(ctx context.Context) error {
	for _, m := range p.Mirrors {
		isRequested := p.wantsNewest() && p.covers(m)
		if !p.isServing() || !isRequested || m.Chosen != nil {
			continue
		}
		switch lacks, err := m.lacksServedBlob(ctx); {
		case lacks:
			m.Repair = p.repairCommand(m)
		case err != nil && len(m.here.Backups) > 0:
			p.warn("mirror %s: not all blobs were checked: %v; if clients miss any, run: %s", m.Name, err, p.repairCommand(m))
		}
	}
	return nil
}

// lacksServedBlob reports whether a backend lacks a blob of the present state. It checks only one backend, because clients
// miss only the blobs that all backends lack.
func (m *Mirror) lacksServedBlob(ctx context.Context) (bool, error) {
	s := find(m.Sources, func(s *Source) bool { return m.isCurrent(s) && s.log != nil && s.place.Target != "" })
	if s == nil {
		return false, errors.New("this machine has no in-sync file backend")
	}
	log := s.log
	dir := s.place.BlobDir
	last := s.Last
	if dir == "" {
		return false, nil
	}
	return deadline.Call(ctx, deadline.Abandoning(examine.Timeout), func(ctx context.Context) (bool, error) {
		brief, cancel := context.WithTimeoutCause(ctx, servedBlobsTimeout, errors.New("the log is too long for a preview"))
		defer cancel()
		gaps := make(staging.Gaps)
		err := gaps.Find(dir, records(brief, log, last, func() {}))
		if err != nil {
			err = cmp.Or(context.Cause(brief), err)
		}
		for id := range gaps {
			if !isSuperseded(ctx, log, id, last) {
				return ctx.Err() == nil, ctx.Err()
			}
		}
		return false, err
	})
}

// LacksBlobs reports whether a mirror that stays as it is lacks blobs.
func (p *Plan) LacksBlobs() bool {
	return slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool { return m.Repair != "" })
}

// isSuperseded reports whether the state of log at end has a later revision of a blob, or no longer has its object.
func isSuperseded(ctx context.Context, log storage.Storage, id compare.BlobID, end storage.TID) bool {
	current, err := log.LoadBefore(ctx, id.OID, end+1)
	hasLaterRevision := err == nil && current.Serial != id.TID
	return hasLaterRevision || errtype.Is[*storage.NotFoundError](err)
}

// completeBlobs fills the gaps in the blob directory of place from the other sources. log is the open log of place. If
// gaps remain, it reports them or refuses the restore.
func (m *Mirror) completeBlobs(ctx context.Context, log storage.Storage, place location.Location, gaps staging.Gaps, job transfer.Job, step func(string)) error {
	dirIsUnused, _ := blobdir.IsNew(place.BlobDir) // its disk may not be mounted, so nothing may be written there
	mayWrite := !dirIsUnused || m.Choice.Staged
	if len(gaps) > 0 && mayWrite {
		step(fmt.Sprintf("mirror %s: %v lacks %d of its blobs; looking in the other sources", m.Name, m.Chosen, len(gaps)))
		if err := m.fetchBlobs(ctx, place, gaps, job.Warn); err != nil {
			return err
		}
	}
	remaining := slices.SortedFunc(maps.Keys(gaps), func(a, b compare.BlobID) int {
		return cmp.Or(cmp.Compare(a.TID, b.TID), cmp.Compare(a.OID, b.OID))
	})
	needed := filter(remaining, func(id compare.BlobID) bool {
		isMissingFromLog := gaps[id] == staging.Missing && m.Chosen.place.Kind != location.Archive
		return isMissingFromLog && !isSuperseded(ctx, log, id, m.Choice.End)
	})
	// Refuse only if the restore replaces data, or another source may have the blobs. In other cases, a refusal would keep
	// a site down that cannot get the blobs back anyway.
	replacesData := m.Choice.Staged || m.Choice.Seen > m.Choice.End || m.Choice.ReplacedEnd != 0
	mayBeElsewhere := dirIsUnused && len(m.equivalentSources) > 0
	refusalHelps := replacesData || mayBeElsewhere
	if len(needed) > 0 && refusalHelps && !job.AllowMissingBlobs {
		return &missingBlobsError{len(needed), needed[0]}
	}
	return m.reportGaps(remaining, gaps, job)
}

// reportGaps reports the blobs that no source on this machine has intact. It returns an error for a damaged blob if the
// source is not an archive, and another host has the same state.
func (m *Mirror) reportGaps(remaining []compare.BlobID, gaps staging.Gaps, job transfer.Job) error {
	damaged := filter(remaining, func(id compare.BlobID) bool { return gaps[id] == staging.Damaged })
	if len(damaged) > 0 && m.Chosen.archive == nil && slices.ContainsFunc(m.equivalentSources, (*Source).isOnRunningHost) {
		return &storage.CorruptError{
			Storage: m.Chosen.place.Target,
			Offset:  -1,
			OID:     damaged[0].OID,
			TID:     damaged[0].TID,
			Reason:  "the blob fails its checksum",
		}
	}
	for _, id := range remaining {
		if gaps[id] == staging.Damaged {
			m.restoresDamage = true
			job.Warn(transfer.DescribeDamaged(id.OID, id.TID))
		} else {
			job.MissingBlob(id.OID, id.TID)
		}
	}
	return nil
}

// copyChosen stages the chosen source, with any data that only other sources have intact.
func (m *Mirror) copyChosen(ctx context.Context, job transfer.Job, step func(string)) error {
	place := Staging(m.target.file())
	gaps := make(staging.Gaps)
	result, err := place.Stage(ctx, m.stagingJob(ctx, job, gaps))
	m.Choice.Origin = result.Origin
	if err == nil && place.BlobDir != "" {
		m.warnOfCutBlobs(ctx, place.Location().BlobDir, job.Warn)
	}
	m.restoresDamage = err == nil && result.DamagedLog
	if err != nil {
		return err
	}
	if result.MissingBlobs+result.DamagedBlobs == 0 || place.BlobDir == "" {
		return nil
	}
	if result.DamagedBlobs > 0 {
		job.Warn(fmt.Sprintf("mirror %s: in %v, %d of the blobs are damaged", m.Name, m.Chosen, result.DamagedBlobs))
	}
	staged := place.Location()
	log, err := staged.Open(ctx, false)
	if err != nil {
		return err
	}
	// Look for the gaps again, because staged data that was reused has reported none.
	if err = gaps.Find(staged.BlobDir, records(ctx, log, m.Choice.End, func() {})); err == nil {
		err = m.completeBlobs(ctx, log, staged, gaps, job, step)
	}
	_ = log.Close()
	if err != nil && ctx.Err() == nil {
		return cmp.Or(place.Discard(), err) // the source may have the blobs at the next attempt
	}
	return err
}

// stagingJob returns job with the chosen source as its source. When the job runs, it adds missing and damaged blobs to
// gaps, so that other sources can supply them.
func (m *Mirror) stagingJob(ctx context.Context, job transfer.Job, gaps staging.Gaps) transfer.Job {
	job.Source = m.Chosen.place
	job.At = location.Moment{TID: m.Choice.End, Named: true}
	job.Named = m.chosenByName
	job.Donors = m.donors()
	if m.target.file().BlobDir == "" {
		return job
	}
	if job.Source.Kind == location.Archive { // the copy decides, because only it has the hashes
		for _, dir := range m.blobDirs(ctx) {
			job.SpareBlobs = append(job.SpareBlobs, dir.Path)
		}
	} else if job.Source.BlobDir != "" {
		job.AllowMissingBlobs = true
	}
	job.MissingBlob = func(oid storage.OID, tid storage.TID) { gaps[compare.BlobID{OID: oid, TID: tid}] = staging.Missing }
	job.DamagedBlob = func(oid storage.OID, tid storage.TID) { gaps[compare.BlobID{OID: oid, TID: tid}] = staging.Damaged }
	return job
}

// RestoresDamage reports whether [Plan.Run] has staged data that no source has intact.
func (p *Plan) RestoresDamage() bool {
	return slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool { return m.restoresDamage })
}
