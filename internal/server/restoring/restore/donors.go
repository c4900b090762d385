package restore

// A donor is another copy of the data that this machine can read. Donors supply what is damaged or missing in the chosen
// source (rule O16).

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/staging"
)

// donors returns the other logs of m on this machine, and then its backups, which follow them in m.Sources. The files
// from before the last pack come last, because they have no index.
func (m *Mirror) donors() (all []location.Donor) {
	for _, s := range m.Sources {
		hasLocalPlace := s.Host == "" && s.place.Target != ""
		if s == m.Chosen || !s.hasData() || !hasLocalPlace {
			continue
		}
		switch {
		case s.isBackup(): // the state may be in an earlier timeline, or the archive may not reach it
			all = append(all, location.Donor{Location: s.place, At: m.Choice.End}, location.Donor{Location: s.place})
		case s.Kind == Saved: // the saved file alone suffices, because the files with the rest of its history are donors too
			all = append(all, location.Donor{Location: location.Location{Kind: location.File, Target: s.place.Target}})
		default:
			all = append(all, location.Donor{Location: s.place})
		}
	}
	for _, s := range filter(m.Sources, (*Source).isLocalFile) {
		if s.prePackPath != "" {
			all = append(all, location.Donor{Location: location.Location{Kind: location.File, Target: s.prePackPath}})
		}
	}
	return all
}

// blobDirs returns the existing blob directories of m on this machine. They include the directories that packs and
// restores have set aside, and directories whose log is lost.
func (m *Mirror) blobDirs(ctx context.Context) (all []staging.BlobDir) {
	restoresOwnDatabase := m.Chosen.Kind != Other && !m.Chosen.Foreign
	for _, s := range m.Sources {
		var dirs []staging.BlobDir
		logPath := s.place.Target
		switch {
		case s.Host != "" || s.Unwritable == diskHangs:
		case s.Kind == Backend && s.place.BlobDir != "":
			dirs = []staging.BlobDir{
				{Log: logPath, Path: s.place.BlobDir, Related: restoresOwnDatabase},
				{Log: logPath, Path: filepath.Clean(s.place.BlobDir) + ".old"},
			}
		case s.Kind == Saved:
			isRelated := restoresOwnDatabase && s.End == m.Choice.End
			dirs = []staging.BlobDir{{Log: logPath, Path: logPath + savedlog.BlobsSuffix, Related: isRelated}}
		}
		present, _ := deadline.Call(ctx, deadline.Abandoning(examine.Timeout), func(context.Context) ([]staging.BlobDir, error) {
			return filter(dirs, func(d staging.BlobDir) bool { return osfile.TargetExists(d.Path) }), nil
		})
		all = append(all, present...)
	}
	return all
}

// fetchBlobs fills the gaps of place from the local directories, and then from the other logs.
func (m *Mirror) fetchBlobs(ctx context.Context, place location.Location, gaps staging.Gaps, warn func(string)) (err error) {
	filler, err := staging.NewFiller(ctx, place, m.Choice.Staged, gaps)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, filler.Close()) }()
	try := func(name string, fill func() error) {
		if err != nil || len(gaps) == 0 {
			return
		}
		if failure := fill(); staging.IsFull(failure) || ctx.Err() != nil {
			err = cmp.Or(ctx.Err(), failure)
		} else if failure != nil {
			warn(fmt.Sprintf("mirror %s: cannot take all blobs from %s: %v", m.Name, name, failure))
		}
	}
	for _, dir := range m.blobDirs(ctx) {
		try(dir.Path, func() error { return filler.FromDir(ctx, dir) })
	}
	for _, donor := range m.donors() {
		if donor.Kind == location.Archive || donor.BlobDir != "" {
			try(donor.String(), func() error { return filler.FromLog(ctx, donor) })
		}
	}
	return err
}
