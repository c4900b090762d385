package cluster

import (
	"context"
	"encoding/json"

	"github.com/zeoraid/raidstorage"
)

// Register returns the membership store of a mirror for this term. It implements
// [raidstorage.Noter] and [raidstorage.Notebook] if the store returned by [Term.Register] does.
func (t *Tenure) Register(mirror string) raidstorage.Register {
	r := &termStore{Register: t.term.Register(mirror), t: t, mirror: mirror}
	noter, notes := r.Register.(raidstorage.Noter)
	book, keeps := r.Register.(raidstorage.Notebook)
	switch {
	case notes && keeps:
		return struct {
			*termStore
			*termNoter
			*termNotebook
		}{r, &termNoter{t, noter}, &termNotebook{t, book}}
	case notes:
		return struct {
			*termStore
			*termNoter
		}{r, &termNoter{t, noter}}
	case keeps:
		return struct {
			*termStore
			*termNotebook
		}{r, &termNotebook{t, book}}
	}
	return r
}

// termStore is a membership store that ends the tenure when it finds that a later term has begun.
type termStore struct {
	raidstorage.Register
	t      *Tenure
	mirror string
}

// Term implements raidstorage.Termed.
func (r *termStore) Term() uint64 { return r.t.term.Number() }

// Load implements raidstorage.Register. The first call of a term checks that the record is not
// older than what this host has seen (rule H12).
func (r *termStore) Load(ctx context.Context) (raidstorage.Membership, error) {
	m, err := r.Register.Load(ctx)
	if err != nil {
		return m, r.t.Notice(err)
	}
	if !r.t.hasLoaded(r.mirror) && !r.t.r.isForced() {
		if err := r.t.checkEpoch(ctx, r.mirror, m.Epoch); err != nil {
			return raidstorage.Membership{}, err
		}
	}
	r.t.recordEpoch(r.mirror, m.Epoch)
	return m, nil
}

// CompareAndSet implements raidstorage.Register.
func (r *termStore) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	if before := r.t.checks().BeforeUpdate; before != nil {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(r.t.ctx, cancel)()
		if err := before(ctx, r.mirror, next); err != nil {
			return err
		}
	}
	r.t.recordSent(r.mirror, next.Epoch)
	err := r.Register.CompareAndSet(ctx, next)
	if err == nil {
		r.t.recordEpoch(r.mirror, next.Epoch)
	}
	return r.t.Notice(err)
}

// Reserve implements raidstorage.Register.
func (r *termStore) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	from, err := r.Register.Reserve(ctx, floor, step)
	return from, r.t.Notice(err)
}

// termNoter adds raidstorage.Noter to a termStore.
type termNoter struct {
	t     *Tenure
	noter raidstorage.Noter
}

// Note implements raidstorage.Noter.
func (n *termNoter) Note(ctx context.Context, note raidstorage.Note) error {
	return n.t.Notice(n.noter.Note(ctx, note))
}

// Noted implements raidstorage.Noter.
func (n *termNoter) Noted(ctx context.Context) (raidstorage.Note, error) {
	note, err := n.noter.Noted(ctx)
	return note, n.t.Notice(err)
}

// termNotebook adds raidstorage.Notebook to a termStore.
type termNotebook struct {
	t    *Tenure
	book raidstorage.Notebook
}

// WriteNote implements raidstorage.Notebook.
func (n *termNotebook) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	return n.t.Notice(n.book.WriteNote(ctx, name, note))
}

// ReadNote implements raidstorage.Notebook.
func (n *termNotebook) ReadNote(ctx context.Context, name string) (json.RawMessage, error) {
	note, err := n.book.ReadNote(ctx, name)
	return note, n.t.Notice(err)
}
