package location

import (
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
)

// donorTimeout bounds the time without progress in a call to a [Donor].
const donorTimeout = time.Minute

// Donor is another place that may have the data of a source. It needs no trust, because only bytes that satisfy the
// source's checksums are taken.
type Donor struct {
	Location
	At storage.TID // selects the timeline of an archive
}

// Check receives the damaged blocks of the files that [Location.OpenSource] opens. The zero value has no donors. The
// caller closes it after those files.
type Check struct {
	Donors []Donor

	lost atomic.Bool

	mu      sync.Mutex
	opened  []storage.Storage // the first of Donors; nil if one cannot be read
	rebuilt []string
}

// OpenSource is [Location.Read] for everything that copies data. It checks a file against the checksums beside it, if
// they belong to it (rule V16). A transaction that fails them, and that no donor has, gets the damage mark. A blob that
// is opened with [heal.ForCopy] ends with a [*heal.DamagedBlobError].
func (l Location) OpenSource(ctx context.Context, target archive.Target, check *Check) (storage.Storage, error) {
	l.check = check
	return l.Read(ctx, target)
}

// openFile opens a file read-only. c is nil for a reader that has no donors.
func (c *Check) openFile(ctx context.Context, path, blobDir string) (*filestorage.Storage, error) {
	if c != nil {
		ctx = openargs.WithPeers(ctx, openargs.SourcePeers{Peers: c})
	}
	return filestorage.Open(ctx, path, filestorage.Options{ReadOnly: true, BlobDir: blobDir})
}

// Sources implements [heal.Peers].
func (c *Check) Sources(ctx context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		for i, d := range c.Donors {
			s := c.donor(ctx, i)
			timeout := func() time.Duration { return donorTimeout }
			if s != nil && !yield(guard.NewSource(openDonor{storage.Forwarder{Inner: s}, d}, timeout), nil) {
				return
			}
		}
	}
}

// donor opens a donor when it is first needed, which is never for an intact source.
func (c *Check) donor(ctx context.Context, i int) storage.Storage {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i == len(c.opened) {
		d, policy := c.Donors[i], deadline.Abandoning(donorTimeout)
		policy.Late = func(opened any) { _ = opened.(storage.Storage).Close() } // nothing was written
		s, _ := deadline.Call(ctx, policy, func(ctx context.Context) (storage.Storage, error) {
			return d.OpenSource(ctx, archive.Target{At: d.At, FullHistory: true}, new(Check))
		})
		c.opened = append(c.opened, s)
	}
	return c.opened[i]
}

type openDonor struct {
	storage.Forwarder
	place Donor
}

func (d openDonor) Name() string {
	if d.place.Kind == Archive {
		return heal.BackupPrefix + d.place.String()
	}
	return d.place.String()
}

// Report implements [heal.Peers].
func (c *Check) Report(fault heal.Fault) {
	if fault.Outcome != heal.Repaired {
		c.lost.Store(true)
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if text := fault.Path + " has blocks that fail their checksums; intact data was read from " + fault.Source; !slices.Contains(c.rebuilt, text) {
		c.rebuilt = append(c.rebuilt, text)
	}
}

// Warnings describes the damage that donors have made up for.
func (c *Check) Warnings() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.rebuilt)
}

// FoundDamage reports whether a read has met a block that no donor has.
func (c *Check) FoundDamage() bool { return c.lost.Load() }

// Close closes the donors.
func (c *Check) Close() {
	for _, s := range c.opened {
		if s != nil {
			_ = s.Close() // nothing was written
		}
	}
	c.opened = nil
}
