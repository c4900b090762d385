package etcd

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/argcheck"
)

// register is the membership store of a mirror for one term.
type register struct {
	term   *term
	prefix string // of the mirror's keys
}

var (
	_ raidstorage.Register = (*register)(nil)
	_ raidstorage.Noter    = (*register)(nil)
	_ raidstorage.Notebook = (*register)(nil)
)

// Register implements cluster.Term.
func (t *term) Register(mirror string) raidstorage.Register {
	return &register{term: t, prefix: t.election.mirrorPrefix(mirror)}
}

func (s *Election) mirrorPrefix(mirror string) string {
	return s.prefix + "mirrors/" + url.PathEscape(mirror) + "/"
}

// Retire moves all keys of a mirror to retired/NAME/TERM/, in one transaction. That includes the notes of later versions.
func (t *term) Retire(ctx context.Context, mirror string) error {
	from, to := t.election.mirrorPrefix(mirror), fmt.Sprintf("%sretired/%s/%d/", t.election.prefix, url.PathEscape(mirror), t.number)
	for {
		o, err := t.do(ctx, txn{Success: []op{{Range: below(from)}}})
		if err != nil || len(o.Responses) == 0 || len(o.Responses[0].Range.Kvs) == 0 {
			return err
		}
		var move txn
		for _, p := range o.Responses[0].Range.Kvs {
			key := string(p.Key)
			t.cache.forget(key)
			move.Compare = append(move.Compare, unchanged(key, p.ModRevision)) // a late copy of the request must not hit a new mirror
			move.Success = append(move.Success, store(to+strings.TrimPrefix(key, from), p.Value, 0), remove(key))
		}
		if o, err = t.do(ctx, move); err != nil || o.Succeeded {
			return err
		}
	}
}

func (r *register) epochKey() string      { return r.prefix + "epoch" }
func (r *register) recordKey() string     { return r.prefix + "record" }
func (r *register) marksKey() string      { return r.prefix + "marks" }
func (r *register) checkpointKey() string { return r.prefix + "acknowledged" }

// record is the stored form of a membership record.
type record struct {
	raidstorage.Membership
	// Change is unique to an update, so that a writer whose response was lost can recognize its
	// own.
	Change string `json:"change"`
}

// load decodes the value of a key, unless the term has ended.
func (r *register) load(ctx context.Context, key string, into any) error {
	p, err := r.term.read(ctx, key)
	if err != nil {
		return err
	}
	return decode(key, p, into)
}

// Load implements raidstorage.Register.
func (r *register) Load(ctx context.Context) (raidstorage.Membership, error) {
	var have record
	if err := r.load(ctx, r.recordKey(), &have); err != nil {
		return raidstorage.Membership{}, err
	}
	return have.Membership, nil
}

// errOutcomeUnknown is returned for an update that may have been stored and then superseded.
var errOutcomeUnknown = errors.New("etcd: outcome of the membership record update is unknown: the response was lost, and the record has changed since")

// CompareAndSet implements raidstorage.Register.
func (r *register) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	mine := record{Membership: next, Change: rand.Text()}
	value, err := json.Marshal(mine)
	if err != nil {
		return err
	}
	before := equals(r.epochKey(), strconv.FormatUint(next.Epoch-1, 10))
	if next.Epoch == 1 {
		before = absent(r.epochKey())
	}
	r.term.cache.forget(r.recordKey())
	o, err := r.term.do(ctx, txn{
		Compare: []compare{before},
		Success: []op{store(r.epochKey(), strconv.AppendUint(nil, next.Epoch, 10), 0), store(r.recordKey(), value, 0)},
		Failure: []op{get(r.recordKey())},
	})
	if err != nil || o.Succeeded {
		return err
	}
	var have record
	if err := decode(r.recordKey(), o.get(1), &have); err != nil {
		return err
	}
	switch {
	case have.Change == mine.Change:
		return nil
	case o.retried && have.Epoch > next.Epoch:
		return errOutcomeUnknown
	}
	return &raidstorage.EpochError{Want: next.Epoch - 1, Have: have.Epoch}
}

// Reserve implements raidstorage.Register.
func (r *register) Reserve(ctx context.Context, floor, step raidstorage.Marks) (from raidstorage.Marks, err error) {
	err = r.term.update(ctx, r.marksKey(), func(p keyValue) ([]byte, error) {
		var have, raised raidstorage.Marks
		if err := decode(r.marksKey(), p, &have); err != nil {
			return nil, err
		}
		from, raised = have.Reserve(floor, step)
		return json.Marshal(raised)
	})
	if err != nil {
		return raidstorage.Marks{}, err
	}
	return from, nil
}

// Note implements raidstorage.Noter.
func (r *register) Note(ctx context.Context, n raidstorage.Note) error {
	return r.term.update(ctx, r.checkpointKey(), func(keyValue) ([]byte, error) { return json.Marshal(n) })
}

// Noted implements raidstorage.Noter.
func (r *register) Noted(ctx context.Context) (n raidstorage.Note, err error) {
	err = r.load(ctx, r.checkpointKey(), &n)
	return n, err
}

// WriteNote implements raidstorage.Notebook.
func (r *register) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	if err := argcheck.NoteName(name); err != nil {
		return err
	}
	return r.term.update(ctx, r.prefix+"notes/"+name, func(keyValue) ([]byte, error) { return json.Marshal(note) })
}

// ReadNote implements raidstorage.Notebook.
func (r *register) ReadNote(ctx context.Context, name string) (note json.RawMessage, err error) {
	if err := argcheck.NoteName(name); err != nil {
		return nil, err
	}
	err = r.load(ctx, r.prefix+"notes/"+name, &note)
	return note, err
}

// ReadNote returns a note of a mirror, or nil, to a host that has no term.
func (s *Election) ReadNote(ctx context.Context, mirror, name string) (note json.RawMessage, _ error) {
	key := s.mirrorPrefix(mirror) + "notes/" + name
	o, err := s.client.do(ctx, txn{Success: []op{get(key)}})
	if err != nil || len(o.Responses) == 0 || len(o.Responses[0].Range.Kvs) == 0 {
		return nil, err
	}
	err = decode(key, o.Responses[0].Range.Kvs[0], &note)
	return note, err
}
