package backup_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/backup"
	"github.com/zeoraid/raidstorage/filestorage"
)

// This example replaces a lost mirror with a restored one, which continues the archive.
func Example_restore() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	if err := errors.Join(os.Mkdir(dir+"/lost", 0o700), os.Mkdir(dir+"/new", 0o700)); err != nil {
		log.Fatal(err)
	}
	store := archive.Dir(dir + "/backup")
	saved, err := archive.Init(ctx, store, archive.Options{}) // once; afterwards, use archive.Open
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("commit:", commitOnce(ctx, store, dir+"/lost"))
	fmt.Println("restore:", restoreFile(ctx, saved, dir+"/new"))
	fmt.Println("replace:", replaceOwner(ctx, saved, dir+"/new"))
	fmt.Println("commit:", commitOnce(ctx, store, dir+"/new"))
	fmt.Println("the old mirror is refused:", errors.Is(commitOnce(ctx, store, dir+"/lost"), archive.ErrForeign))
	// Output:
	// commit: <nil>
	// restore: <nil>
	// replace: <nil>
	// commit: <nil>
	// the old mirror is refused: true
}

func mirrorIn(dir string) raidstorage.Config {
	return raidstorage.Config{StateDir: dir + "/state", Backends: []raidstorage.Backend{
		filestorage.Backend("one", dir+"/one.fs", filestorage.Options{BlobDir: dir + "/one.blobs"}),
		filestorage.Backend("two", dir+"/two.fs", filestorage.Options{BlobDir: dir + "/two.blobs"}),
	}}
}

// restoreFile fills the first backend of the mirror in dir.
func restoreFile(ctx context.Context, saved *archive.Archive, dir string) error {
	file, err := filestorage.Open(ctx, dir+"/one.fs", filestorage.Options{BlobDir: dir + "/one.blobs"})
	if err != nil {
		return err
	}
	_, err = saved.Restore(ctx, file, archive.Target{})
	return errors.Join(err, file.Close())
}

// replaceOwner gives the archive to the restored mirror in dir, unless the old mirror still runs.
func replaceOwner(ctx context.Context, saved *archive.Archive, dir string) (err error) {
	cfg := mirrorIn(dir)
	cfg.Restored = true
	mirror, err := raidstorage.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, mirror.Close()) }()
	if err := saved.AskOwner(ctx); err != nil {
		return err
	}
	return saved.Adopt(ctx, mirror.Status().Membership.Mirror)
}

// commitOnce is one run of a short-lived program.
func commitOnce(ctx context.Context, store archive.Store, dir string) error {
	archiver, err := archive.NewArchiver(store, archive.Config{Interval: time.Millisecond}) // shortens the wait of AskOwner
	if err != nil {
		return err
	}
	mirror, err := backup.Open(ctx, mirrorIn(dir), map[string]*archive.Archiver{"local": archiver})
	if err != nil {
		return err
	}
	_, err = raidstorage.Transact(ctx, mirror, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return tx.Put(1, []byte(dir))
	})
	return errors.Join(err, mirror.Close())
}
