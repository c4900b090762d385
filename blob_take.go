package raidstorage

import (
	"context"
	"io"
	"math"
	"reflect"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/spoolio"
)

// Blobs are on the backends before the transaction that stores them takes the commit slot:
// the copy of a large one would hold up everybody else's commits (C1). What is copied so belongs
// to no transaction yet. In the vote each backend gives it its name, which takes a file no longer for
// a large one. A server may still have to sync it then.
//
// Nothing depends on that. Who is no BlobTaker, comes into sync meanwhile, fails or is late gets
// the bytes with the vote, as all others did, and is judged by that.

var _ BlobTaker = (*Mirror)(nil)

// blobCopies are what the backends have taken of one blob.
type blobCopies struct {
	m  *Mirror
	of map[*session]TakenBlob // not changed any more
}

// at returns what s has taken, nil if that is nothing.
func (c *blobCopies) at(s *session) TakenBlob {
	if c == nil {
		return nil
	}
	return c.of[s]
}

// release does not wait for the backends.
func (c *blobCopies) release() {
	if c == nil {
		return
	}
	for s, taken := range c.of {
		counted := s.releases.TryAcquire(1) // not while somebody waits for earlier ones
		c.m.run(func() {                    // else the mirror has closed, and so have its backends
			taken.Release()
			if counted {
				s.releases.Release(1)
			}
		})
	}
}

// allReleases is the whole of session.releases.
const allReleases = math.MaxInt64

// awaitReleases waits, for as long as a read may take, until s has let go of the blobs that were
// released. Their files lose a second name by that, and so get another stamp.
func (s *session) awaitReleases(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.m.tuned().Timeouts.Read)
	defer cancel()
	if s.releases.Acquire(ctx, allReleases) == nil {
		s.releases.Release(allReleases)
	}
}

// takeBlobs has the backends copy the blobs of the transaction.
func (t *mirrorTxn) takeBlobs(ctx context.Context) {
	if !t.log.blobs {
		return
	}
	var blobs []NewBlob
	var spools []*blobSpool
	for _, o := range t.log.ops {
		if o.blob != nil && o.blob.copies == nil {
			blobs, spools = append(blobs, NewBlob{OID: o.oid, Bytes: o.blob.bytes}), append(spools, o.blob)
		}
	}
	t.m.takeBlobs(ctx, blobs, spools)
}

// takeBlobs has all backends in sync copy blobs, at the same time, and notes in their spools what
// they have taken.
func (m *Mirror) takeBlobs(ctx context.Context, blobs []NewBlob, spools []*blobSpool) {
	if len(blobs) == 0 {
		return
	}
	var takers []*session
	for _, s := range m.view.Load().sessions {
		if Supports(s.storage, reflect.TypeFor[BlobTaker]()) {
			takers = append(takers, s)
		}
	}
	var bytes int64
	for i, b := range blobs {
		spools[i].copies = &blobCopies{m: m, of: make(map[*session]TakenBlob, len(takers))}
		bytes += b.Bytes.Size()
	}
	if len(takers) == 0 {
		return
	}
	bound := m.tuned().Timeouts.Vote
	work := deadline.Allowance(len(blobs), m.taking.Add(bytes)) // a server may take one after the other
	defer m.taking.Add(-bytes)
	r := newRound(ctx, takers, bound+work, func(ctx context.Context, _ int, s *session) ([]TakenBlob, error) {
		return s.takeBlobs(ctx, blobs, s == takers[0])
	}, giveBackAll)
	r.grace, r.need = silenceOf(bound)+work, 1
	for i := range takers { // not on their workers, which make others' commits
		if !m.run(func() { r.answerFor(i) }) {
			r.answer(i, nil, ErrClosed)
		}
	}
	r.wait(ctx, m, bound+work)
	for _, answer := range r.results("take blobs") {
		for i, taken := range answer.value {
			if taken != nil {
				spools[i].copies.of[answer.session] = taken
			}
		}
	}
}

// takeBlobs has one backend copy blobs, each of which it reads by itself. Only one may take their
// files as they are: two names of one file are one copy.
func (s *session) takeBlobs(ctx context.Context, blobs []NewBlob, files bool) ([]TakenBlob, error) {
	taker, err := Can[BlobTaker](s.storage)
	if err != nil {
		return nil, err
	}
	own := make([]NewBlob, len(blobs))
	for i, b := range blobs {
		own[i] = NewBlob{OID: b.OID, Bytes: io.NewSectionReader(b.Bytes, 0, b.Bytes.Size())}
		if files {
			own[i].Path = b.Path
		}
	}
	return taker.TakeBlobs(ctx, own)
}

func giveBackAll(blobs []TakenBlob) {
	for _, taken := range blobs {
		if taken != nil {
			taken.Release()
		}
	}
}

// TakeBlobs implements [BlobTaker]. Every in-sync backend stages the blobs that it can.
func (m *Mirror) TakeBlobs(ctx context.Context, blobs []NewBlob) ([]TakenBlob, error) {
	if err := supports[BlobLoader](m); err != nil {
		return nil, err
	}
	spools, all := make([]*blobSpool, len(blobs)), make([]TakenBlob, len(blobs))
	for i, b := range blobs {
		spools[i] = &blobSpool{bytes: b.Bytes}
		all[i] = &takenBlob{cfg: &m.cfg, spool: spools[i]}
	}
	m.takeBlobs(ctx, blobs, spools)
	if err := ctx.Err(); err != nil {
		giveBackAll(all)
		return nil, err
	}
	return all, nil
}

// takenBlob is a blob that a mirror has taken.
type takenBlob struct {
	cfg   *Config // the mirror's
	spool *blobSpool
}

// Open implements TakenBlob.
func (b *takenBlob) Open(context.Context) (io.ReadCloser, error) {
	return &takenReader{spoolio.Reader{Bytes: b.spool.bytes}, b}, nil
}

// Release implements TakenBlob.
func (b *takenBlob) Release() { b.spool.copies.release() }

// takenReader reads it, unless a transaction of the mirror takes it as it is.
type takenReader struct {
	spoolio.Reader
	taken *takenBlob
}

// Close implements io.Closer.
func (r *takenReader) Close() error { return nil }
