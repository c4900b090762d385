package archive

import (
	"cmp"
	"context"
	"fmt"
	"path"

	"golang.org/x/sync/errgroup"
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

// add starts to store c as the next part, and then closes it.
func (q *partQueue) add(ctx context.Context, c *copier) {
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
		prefix := fmt.Sprintf("%s%s-%v-%v", m.prefix, partIndex(len(m.Parts)), m.after(), c.through)
		seg, err := c.commit(func() (segment, error) { return c.upload(ctx, prefix, m.after()) })
		if err == nil {
			m.Parts, m.Bytes = append(m.Parts, part{path.Base(seg.Key), hexTID(seg.through)}), m.Bytes+c.size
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
