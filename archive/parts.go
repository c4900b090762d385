package archive

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/storage"
)

// pipelinedParts is how many parts of a base a pipelined archive compresses while the next is filled.
const pipelinedParts = 2

// partQueue compresses the parts of a base concurrently. It stores them in order, because a part may
// name the blobs of earlier ones (rule B2). Its methods belong to one goroutine, which may read the
// draft's Parts and Bytes only while the queue is empty.
type partQueue struct {
	draft *draft
	parts []*queuedPart // oldest first
}

type queuedPart struct {
	blobs map[blobHash]blobName // the uploads that it has started
	store errgroup.Group
}

// add starts to store c as the next part, and then closes it. horizon is the source's, after c was filled.
func (q *partQueue) add(ctx context.Context, c *copier, horizon storage.TID) {
	p, previous := &queuedPart{blobs: c.pending}, new(queuedPart)
	if n := len(q.parts); n > 0 {
		previous = q.parts[n-1]
	}
	q.parts = append(q.parts, p)
	p.store.Go(func() error {
		defer c.close()
		err := c.finish()
		if err := cmp.Or(previous.store.Wait(), err); err != nil {
			return err
		}
		m := q.draft
		prefix := fmt.Sprintf("%s%06d-%v-%v-%v", m.prefix, len(m.Parts), horizon, m.after(), c.through)
		seg, err := c.commit(func() (segment, error) { return c.upload(ctx, prefix, m.after()) })
		if err == nil {
			m.Parts, m.Bytes = append(m.Parts, part{path.Base(seg.Key), hexTID(seg.through), seg.Size}), m.Bytes+c.size
		}
		return err
	})
}

// wait waits until at most keep parts are in progress. After an error, it must be called again with
// keep set to 0, and no part may be added.
func (q *partQueue) wait(keep int) (err error) {
	for ; len(q.parts) > keep; q.parts = q.parts[1:] {
		err = cmp.Or(err, q.parts[0].store.Wait())
	}
	return err
}

// findBlob returns a blob that a part in progress uploads. q may be nil.
func (q *partQueue) findBlob(hash blobHash) (blobName, bool) {
	if q != nil {
		for _, p := range q.parts {
			if name, ok := p.blobs[hash]; ok {
				return name, true
			}
		}
	}
	return blobName{}, false
}

// partName is a name of the form INDEX-HORIZON-AFTER-THROUGH-CHECKSUM.tar.zst, with which a part can be
// used without a manifest. Release 0.3.0 wrote only the index and the checksum.
type partName struct {
	index                   int
	horizon, after, through storage.TID
}

func parsePartName(name string) (partName, bool) {
	f := strings.SplitN(name, "-", 3)
	if len(f) != 3 {
		return partName{}, false
	}
	index, err1 := strconv.Atoi(f[0])
	horizon, err2 := storage.ParseTID(f[1])
	s, ok := parseSegment(Object{}, f[2])
	return partName{index, horizon, s.after, s.through}, ok && err1 == nil && err2 == nil
}

// storedParts returns the longest sequence of consecutive parts of a base, by their names. Several
// attempts may have stored different parts with one index.
func (b *base) storedParts() (longest []piece) {
	type end struct {
		parts   int
		through storage.TID
	}
	last, best := map[end]piece{{}: {}}, end{}
	for _, name := range slices.Sorted(maps.Keys(b.objects)) {
		n, ok := parsePartName(name)
		if _, follows := last[end{n.index, n.after}]; !ok || !follows {
			continue
		}
		e := end{n.index + 1, n.through}
		last[e] = piece{segment{b.objects[name], n.after, n.through}, n.after, n.through, true}
		if best.through != b.through {
			best = e
		}
	}
	for ; best.parts > 0; best = (end{best.parts - 1, last[best].after}) {
		longest = append(longest, last[best])
	}
	slices.Reverse(longest)
	return longest
}
