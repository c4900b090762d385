// Package packsize measures by how much a pack shrinks a mirror. It counts no files: the backends sum up the blobs
// that they remove.
package packsize

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/storage"
)

// Sample is the state of a mirror before or after a pack.
type Sample struct {
	Backends map[string]storage.Room // the in-sync ones that have answered

	size int64
	err  error // why size is unknown
}

// Mirror is what [Take] needs of a mirror.
type Mirror interface {
	Size(ctx context.Context) (objects, bytes int64, err error)
	AskRoom(ctx context.Context, backend string, countBlobs bool) (storage.Room, error)
}

// Take returns the current state of m, and of its in-sync backends.
func Take(ctx context.Context, m Mirror, inSync []string) Sample {
	s := Sample{Backends: make(map[string]storage.Room)}
	_, s.size, s.err = m.Size(ctx)
	for _, name := range inSync {
		if usage, err := m.AskRoom(ctx, name, false); err == nil {
			s.Backends[name] = usage
		}
	}
	return s
}

// Saving is what a pack has removed from a backend, in bytes.
type Saving struct {
	Data, Blobs int64
	Retained    int64 // the part that still takes space in the files from before the pack
	KeepsOld    bool  // a backend has such files
}

// Between returns the largest saving of a backend between two samples, or nil if it is unknown.
func Between(before, after Sample) *Saving {
	if before.err != nil || after.err != nil {
		return nil
	}
	s := &Saving{Data: max(0, before.size-after.size)} // concurrent commits may have added data
	for name, now := range after.Backends {
		var retained int64
		if keepsUnpackedFiles(now) {
			s.KeepsOld, retained = true, s.Data
		}
		if then, known := before.Backends[name]; known {
			s.Blobs = max(s.Blobs, now.PackedBlobs-then.PackedBlobs)
			retained += now.RetainedBlobs - then.RetainedBlobs
		}
		s.Retained = max(s.Retained, retained)
	}
	return s
}

func keepsUnpackedFiles(usage storage.Room) bool {
	return usage.OldFiles != nil && slices.ContainsFunc(*usage.OldFiles, func(f storage.OldFile) bool { return f.Kind == olddata.Packed })
}
