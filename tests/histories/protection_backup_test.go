package histories_test

import (
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/background"
)

// protBackup is an archive with an archiver for each run of the mirror. The methods of nil do nothing.
type protBackup struct {
	r        *protRun
	store    archive.Store
	archive  *archive.Archive
	archiver *archive.Archiver
	cancel   func()
}

func (r *protRun) newBackup() *protBackup {
	b := &protBackup{r: r, store: archive.Dir(r.tempDir("archive"))}
	var err error
	b.archive, err = archive.Init(r.ctx, b.store, archive.Options{TempDir: r.dir})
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

// configure connects a new archiver to a mirror, as package config does.
func (b *protBackup) configure(cfg *raidstorage.Config) {
	if b == nil {
		return
	}
	archiver, err := archive.NewArchiver(b.store, archive.Config{Options: archive.Options{TempDir: b.r.dir}, Interval: time.Second, Logger: cfg.Logger})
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

// restore writes the latest state of the archive to dst.
func (b *protBackup) restore(dst raidstorage.Storage) error {
	_, err := b.archive.Restore(b.r.ctx, dst, archive.Target{})
	return err
}
