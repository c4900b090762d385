//go:build interop && compare

package interop_test

import (
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/backup"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/metrics"
)

// embeddedBackupFeatures are what a program adds to its mirror. The backup has the peer and the databases of the rows of
// Transact, so the difference is its cost.
func embeddedBackupFeatures() []feature {
	file := peer{"`FileStorage`", wholeWork("commit", "file:$copy")}
	return []feature{
		{"`Transact` with `backup.Open`", transactWithBackup, file, []sized{{tinyTransactions, 1000}, {hugeTransaction, 20000}}},
		{"1,000 scrapes of `metrics.NewCollector`", scrapeMetrics, peer{}, []sized{{tinyTransactions, 20000}}},
	}
}

func scrapeMetrics(r *trial) time.Duration {
	registry := prometheus.NewRegistry()
	registry.MustRegister(metrics.NewCollector(r.openMirror(nil), nil))
	return r.timed(func() error {
		for range 1000 {
			if _, err := registry.Gather(); err != nil {
				return err
			}
		}
		return nil
	})
}

// transactWithBackup times the commits of the layout to an empty mirror, and its Close, which completes the backup.
func transactWithBackup(r *trial) time.Duration {
	archiver, err := archive.NewArchiver(archive.Dir(r.expand("$newArchive")), archive.Config{Options: archive.Options{TempDir: r.t.TempDir()}})
	testutil.Must(r.t, err)
	cfg := raidstorage.Config{StateDir: r.t.TempDir()}
	for _, name := range []string{"a", "b"} {
		dir := r.t.TempDir()
		cfg.Backends = append(cfg.Backends, filestorage.Backend(name, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"}))
	}
	mirror, err := backup.Open(r.ctx, cfg, map[string]*archive.Archiver{"local": archiver})
	testutil.Must(r.t, err)
	return r.timed(func() error { return errors.Join(commitLayout(r, mirror), mirror.Close()) })
}
