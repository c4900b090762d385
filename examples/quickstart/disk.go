package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

// disk simulates a disk with one Data.fs. It can fail and be replaced with an
// empty disk.
type disk struct {
	name string
	dir  string

	mu      sync.Mutex // guards the fields below
	present bool
	current *filestorage.Storage // the most recently opened storage
}

func (d *disk) path() string { return filepath.Join(d.dir, "Data.fs") }

// open is the Backend.Open of this disk. The mirror calls it at startup and
// again before a resync.
func (d *disk) open(ctx context.Context) (raidstorage.Storage, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.present {
		return nil, fmt.Errorf("disk %s has failed", d.name)
	}
	s, err := filestorage.Open(ctx, d.path(), filestorage.Options{})
	if err != nil {
		return nil, err
	}
	d.current = s
	return s, nil
}

// insertEmpty installs an empty disk.
func (d *disk) insertEmpty() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := os.MkdirAll(d.dir, 0o755); err != nil {
		return err
	}
	if _, err := os.Stat(d.path()); err == nil {
		return fmt.Errorf("%s already exists", d.path())
	}
	d.present = true
	return nil
}

// kill closes the storage without the mirror's knowledge and deletes its data.
// All later calls fail, including those of a transaction that has voted.
func (d *disk) kill() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.present = false
	if d.current == nil {
		return fmt.Errorf("disk %s was never opened", d.name)
	}
	return errors.Join(d.current.Close(), os.RemoveAll(d.dir))
}
