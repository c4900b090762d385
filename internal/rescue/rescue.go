// Package rescue saves a data file that was deleted while it was open, as a saved log (rule O8).
//
// Only the storage has the file, and only its owner knows whether another replica exists. The owner
// therefore opens the storage with the context of [Group.Watch], and the storage calls [Offer].
package rescue

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

const (
	// stallTimeout is how long [Group.Wait] waits without progress.
	stallTimeout = time.Minute
	pollInterval = 20 * time.Millisecond
	// maxEarly bounds the copies that are started while a storage is open.
	maxEarly = 3
)

// Source describes an open storage.
type Source struct {
	Path, BlobDir string
	Log           *slog.Logger
	Closed        <-chan struct{} // closed when the storage no longer uses its file
	// Deleted returns the data file if it has no name, and otherwise nil. The file stays open until release
	// is called.
	Deleted func() (f *os.File, release func())
}

// Group owns the goroutines that save files. The zero value is ready to use.
type Group struct{ running, progress atomic.Int64 }

// Wait waits until the files have been saved, or a disk hangs.
func (g *Group) Wait() {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for seen, since := g.progress.Load(), time.Now(); g.running.Load() > 0 && time.Since(since) < stallTimeout; {
		<-ticker.C
		if now := g.progress.Load(); now != seen {
			seen, since = now, time.Now()
		}
	}
}

// File is the data file of one storage. Its methods do nothing unless the storage has offered it.
type File struct {
	group   *Group
	source  atomic.Pointer[Source]
	deleted atomic.Bool
	space   func(string) (free, total int64, err error) // osfile.DiskSpace; tests replace it
	early   atomic.Int32                                // copies started by Save
	busy    atomic.Bool                                 // one of them is running

	mu      sync.Mutex // held during a copy; guards the fields below
	saved   string
	size    int64 // of saved
	failure string
}

type key struct{}

// Watch returns a context for opening one storage, and that storage's file.
func (g *Group) Watch(ctx context.Context) (context.Context, *File) {
	f := &File{group: g, space: osfile.DiskSpace}
	return context.WithValue(ctx, key{}, f), f
}

// Offer passes s to the caller of [Group.Watch], if there is one.
func Offer(ctx context.Context, s Source) {
	if f, ok := ctx.Value(key{}).(*File); ok {
		f.source.Store(&s)
	}
}

// Deleted reports whether the file has no name. Once the storage is closed, it repeats its last result.
func (f *File) Deleted() bool {
	if s := f.source.Load(); s != nil {
		if file, release := s.Deleted(); file != nil {
			f.deleted.Store(true)
			release()
		}
	}
	return f.deleted.Load()
}

// Save starts to copy the file if it is deleted, has not been saved, and fits on the disk.
func (f *File) Save() {
	if f.early.Load() < maxEarly && f.Deleted() && f.busy.CompareAndSwap(false, true) {
		f.start(false)
	}
}

// SaveOnClose is like Save, for a storage that is about to be closed. It does not delay that, and needs
// almost no free space.
func (f *File) SaveOnClose() {
	if f.Deleted() {
		f.start(true)
	}
}

func (f *File) start(closing bool) {
	s := f.source.Load()
	file, release := s.Deleted()
	if file == nil {
		return
	}
	f.group.running.Add(1)
	go func() {
		defer f.group.running.Add(-1)
		defer f.busy.Store(false)
		defer release()
		if closing {
			<-s.Closed
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		switch saved, err := f.copy(s, file, closing); {
		case err != nil && (closing || err.Error() != f.failure):
			f.failure = err.Error()
			s.Log.Error("cannot save the deleted data file", "backend", s.Path, "err", err,
				"hint", "while the server still serves it, copy it to another disk with zeoraid copy")
		case saved != "":
			s.Log.Warn("saved the deleted data file", "backend", s.Path, "saved", saved,
				"hint", "unless another backend has the database, run: zeoraid restore -config FILE -from "+plaintext.Typed(saved))
		}
	}()
}
