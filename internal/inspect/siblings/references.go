package siblings

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/storage"
)

// Unlike a Search, the diagnosis of references concerns only the current state of the databases.

// Others returns the siblings for one use by package objgraph. It returns nil if s is nil, or the server has no
// other storage.
func (s *Siblings) Others(ctx context.Context) objgraph.Others {
	if s == nil {
		return nil
	}
	r, err := s.newRound(ctx)
	if err != nil || len(r.members) == 1 { // the caller notices the end of ctx
		return nil
	}
	return others{r, r.resolver(r.own)}
}

// others implements objgraph.Others, which documents its methods.
type others struct {
	*round
	resolve func(name string) sites.Target
}

const (
	loadTimeout = time.Minute
	// recordCost is what a record counts toward a rate limit, besides its data.
	recordCost = 42
)

func (o others) IsLocal(database string) bool { return o.sites.IsLocal(o.own.name, database) }

func (o others) Has(ctx context.Context, database string, oid storage.OID, pace objgraph.Pace) (_ bool, failed error) {
	isDeclared := o.sites.Resolve(o.own.name, database).Certain
	for _, name := range o.resolve(database).Storages {
		if isDeclared && !o.needs(o.member(name)) { // the equal oids of another site must not hide a loss
			continue
		}
		data, err := o.member(name).load(ctx, oid)
		if err != nil {
			failed = err
		} else if err := pace(ctx, int64(recordCost+len(data))); err != nil || data != nil {
			return err == nil, err
		}
	}
	return false, failed
}

// load returns the current record of oid, or nil if there is none.
func (m *member) load(ctx context.Context, oid storage.OID) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	rev, err := m.storage.LoadBefore(ctx, oid, storage.MaxTID)
	if err != nil && !errtype.Is[*storage.NotFoundError](err) {
		return nil, m.unread(err)
	}
	return rev.Data, nil
}

func (m *member) unread(cause error) error {
	return fmt.Errorf("storage %s cannot be read: %w", m.name, cause)
}

func (o others) AwaitVotes(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, voteTimeout)
	defer cancel()
	for _, m := range o.siblingsOf(o.own) {
		if err := m.awaitVotes(ctx); err != nil {
			return fmt.Errorf("wait for the transactions that have voted in storage %s: %w", m.name, err)
		}
	}
	return nil
}

func (o others) StillRefers(ctx context.Context, from, to storage.OID) (bool, error) {
	return o.own.refers(ctx, from, to)
}

// refers reports whether the current revision of from refers to an object to of another database.
func (m *member) refers(ctx context.Context, from, to storage.OID) (bool, error) {
	data, err := m.load(ctx, from)
	if data == nil {
		return false, err
	}
	var scanner pickleref.Scanner
	_, err = scanner.References(nil, data)
	return err == nil && slices.Contains(scanner.Foreign(), to), nil
}

func (o others) Entries(ctx context.Context, want func(storage.OID) bool, pace objgraph.Pace) ([]objgraph.Entry, error) {
	var incomplete error
	var related []objgraph.Database
	room := objgraph.LinksLimit
	for _, m := range o.siblingsOf(o.own) {
		var links *objgraph.Links
		refers, err := m.refersOut(ctx, pace)
		if refers {
			links, err = m.links(ctx, room, pace)
		}
		switch {
		case errors.Is(err, errOpaque) && o.own.view.skipUnreadable.Load():
		case err != nil:
			incomplete = m.unread(err)
		case refers:
			related, room = append(related, objgraph.Database{Name: m.name, Links: links, Resolve: o.resolver(m)}), room-links.Len()
		}
	}
	if len(related) == 0 {
		return nil, incomplete
	}
	own, err := o.own.links(ctx, room, pace) // a path may lead out and back several times
	if err != nil {
		return nil, err
	}
	entries, err := objgraph.FindEntries(ctx, objgraph.Database{Name: o.own.name, Links: own, Resolve: o.resolve}, related, want)
	if err != nil {
		return nil, err
	}
	return entries, incomplete
}

var errOpaque = errors.New("its records are encrypted or not pickles")

// refersOut reports whether the log has a cross-database reference. It stops reading at the first.
func (m *member) refersOut(ctx context.Context, pace objgraph.Pace) (bool, error) {
	var scanner pickleref.Scanner
	var refs []storage.OID
	readable := true
	for txn, err := range m.transactions(ctx, storage.TID(m.unrelated.Load())+1) {
		if err != nil {
			return false, err
		}
		for r, err := range txn.Records {
			if err == nil {
				err = pace(ctx, int64(recordCost+len(r.Data)))
			}
			if err != nil {
				return false, err
			}
			if r.Data == nil {
				continue
			}
			switch refs, err = scanner.References(refs[:0], r.Data); {
			case err != nil && pickleref.Opaque(r.Data):
				return false, errOpaque
			case err != nil:
				readable = false
			case len(scanner.Foreign()) > 0:
				return true, nil
			}
		}
		if readable {
			m.markUnrelated(txn.TID)
		}
	}
	return false, nil
}

// links reads the references of the current objects, of which there may be up to room.
func (m *member) links(ctx context.Context, room int, pace objgraph.Pace) (*objgraph.Links, error) {
	links := objgraph.NewLinksAcross()
	for txn, err := range m.transactions(ctx, 0) {
		if err != nil {
			return nil, err
		}
		for r, err := range txn.Records {
			if err == nil {
				err = pace(ctx, int64(recordCost+len(r.Data)))
			}
			if err != nil {
				return nil, err
			}
			links.Set(r.OID, r.Data)
			links.Confirm(r.OID)
		}
		if links.Len() > room {
			return nil, fmt.Errorf("the server examines at most %d objects in all related storages", objgraph.LinksLimit)
		}
	}
	return links, nil
}
