package histories_test

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/background"
)

// protBackup is an archive with an archiver for each run of the mirror. The methods of nil do nothing.
type protBackup struct {
	r        *protRun
	dir      string // empty with S3
	store    archive.Store
	restores *atomic.Uint64
	archiver *archive.Archiver
	cancel   func()
}

// protRestores counts how often the oracle Backup has applied.
type protRestores struct{ dir, s3 atomic.Uint64 }

// newBackup creates an archive, which is in S3 for even seeds.
func (r *protRun) newBackup() *protBackup {
	dir := r.tempDir("archive")
	b := &protBackup{r: r, dir: dir, store: archive.Dir(dir), restores: &r.restores.dir}
	if r.seed%2 == 0 {
		b.store, b.restores = r.newBucket(), &r.restores.s3
	}
	_, err := archive.Init(r.ctx, b.store, archive.Options{TempDir: r.dir})
	r.must("create an archive", err)
	return b
}

// renewBackup gives the stopped mirror an empty archive, if it has one.
func (r *protRun) renewBackup() {
	if r.backup != nil {
		r.note("begin a new archive")
		r.backup = r.newBackup()
	}
}

// configure connects a new archiver to a mirror, as package running does.
func (b *protBackup) configure(cfg *raidstorage.Config) {
	if b == nil {
		return
	}
	archiver, err := archive.NewArchiver(b.store, archive.Config{Options: archive.Options{TempDir: b.r.dir}, Interval: time.Second,
		Retention: protTwoDays / 2, Logger: cfg.Logger})
	b.r.must("create an archiver", err)
	b.archiver, cfg.PackLimit = archiver, archiver.PackLimit
	cfg.Archives = func() []raidstorage.Archive {
		return []raidstorage.Archive{{Name: "offsite", Iterate: archiver.Iterate, Recheck: archiver.Recheck,
			Blobs: func(ctx context.Context) (raidstorage.ArchivedBlobs, error) { return archiver.Blobs(ctx) }}}
	}
}

func (b *protBackup) start(ctx context.Context, m *raidstorage.Mirror, term uint64, forced bool) {
	if b == nil {
		return
	}
	source := archive.Source{Storage: m, ID: m.Status().Membership.Mirror, Term: term, Forced: forced}
	b.cancel = background.Go(ctx, func(ctx context.Context) {
		if err := b.archiver.Run(ctx, source); err != nil {
			b.r.note("the last upload has failed: %v", err)
		}
	})
}

func (b *protBackup) stop() {
	if b != nil {
		b.cancel()
	}
}

// redate gives the new files of a directory the simulated time, so that they can age.
func (b *protBackup) redate() {
	if b == nil {
		return
	}
	b.r.walk(b.dir, func(path string, info fs.FileInfo) {
		if info.ModTime().After(time.Now()) {
			b.r.must("redate", os.Chtimes(path, time.Time{}, time.Now()))
		}
	})
}

// lag describes an archive that ends before last, or returns "".
func (b *protBackup) lag(last raidstorage.TID) string {
	if b == nil {
		return ""
	}
	if archived, err := b.archiver.PackLimit(); err != nil || archived < last {
		return fmt.Sprintf("the backup ends at %v, before %v: %v, %+v", archived, last, err, b.archiver.Status())
	}
	return ""
}

// problem describes a backup whose status is not healthy, or returns "".
func (b *protBackup) problem(last raidstorage.TID) string {
	s := b.archiver.Status()
	if s.Run == "" || s.Restorable.Through != last || s.LastError != "" || len(s.Alerts) > 0 {
		return fmt.Sprintf("the backup of %v is not healthy: %+v", last, s)
	}
	return ""
}
