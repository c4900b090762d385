package siblings

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// Only references to candidates are kept, so memory grows with the garbage, and not with the databases.
// The roots are the references in all records after the floor, and in the last record up to the floor of
// each object that is no candidate. A reached candidate adds those of its own last such record (rule K14).

// node numbers the candidates of all logs. Each log has one more, which stands for anything. It is an
// oid only so that [objgraph.Links] can hold it.
type node = storage.OID

// logID numbers the logs of a search from 1.
type logID uint16

// unreached is the referrer of a node that the search has not reached.
const unreached logID = 0

// log is the state of one storage in a search.
type log struct {
	*member
	resolve    func(name string) sites.Target
	id         logID
	floor      storage.TID
	candidates []storage.OID // ascending
	first      node          // of candidates[0]

	read    storage.TID     // the last transaction that has been read, or need not be
	edges   *objgraph.Links // the nodes to which the last record of each object up to the floor refers
	rooted  bool            // the edges are complete, and all further records are roots
	related bool            // it has a cross-database reference, or an unreadable record
	skipped bool            // an unreadable record was ignored
}

func (l *log) anything() node { return l.first + node(len(l.candidates)) }

// appendNodes appends the nodes of the candidates among oids.
func (l *log) appendNodes(nodes []node, oids []storage.OID) []node {
	for _, oid := range oids {
		if i, found := slices.BinarySearch(l.candidates, oid); found {
			nodes = append(nodes, l.first+node(i))
		}
	}
	return nodes
}

// graph is what a search has reached.
type graph struct {
	referrers []logID // for each node, the last other log on the path to it
	pending   []node  // reached, but not followed yet

	scanner     pickleref.Scanner
	refs, nodes []storage.OID
}

func (g *graph) number(logs []*log) {
	var next node
	for i, l := range logs {
		l.id, l.first, l.edges = logID(i+1), next, objgraph.NewLinks()
		next = l.anything() + 1
	}
	g.referrers = make([]logID, next)
}

func (g *graph) reach(n node, from logID) {
	if g.referrers[n] == unreached {
		g.referrers[n], g.pending = from, append(g.pending, n)
	}
}

// follow reaches all that the pending nodes refer to. The edges of all logs are complete.
func (g *graph) follow(logs []*log) {
	for len(g.pending) > 0 {
		n := g.pending[len(g.pending)-1]
		g.pending = g.pending[:len(g.pending)-1]
		l := logs[slices.IndexFunc(logs, func(l *log) bool { return n <= l.anything() })]
		if n == l.anything() {
			continue
		}
		g.nodes = l.edges.ReferencesOf(g.nodes[:0], l.candidates[n-l.first])
		for _, to := range g.nodes {
			if local := l.first <= to && to <= l.anything(); local {
				g.reach(to, g.referrers[n])
			} else {
				g.reach(to, l.id)
			}
		}
	}
}

// readLog reads the transactions after l.read.
func (s *Search) readLog(ctx context.Context, l *log) error {
	adjoins := l.read <= storage.TID(l.unrelated.Load())
	for txn, err := range l.transactions(ctx, l.read+1) {
		if err != nil {
			return err
		}
		if txn.TID > l.floor {
			s.root(l)
		}
		for r, err := range txn.Records {
			if err != nil {
				return err
			}
			if !s.add(l, r) {
				s.root(l)
				return nil
			}
		}
		l.read = txn.TID
		if adjoins && !l.related && !l.skipped {
			l.markUnrelated(l.read)
		}
		deadline.Report(ctx)
	}
	s.root(l)
	return nil
}

// transactions yields the log, with its checksums verified (rule K8).
func (m *member) transactions(ctx context.Context, from storage.TID) iter.Seq2[*storage.Transaction, error] {
	ctx = loadhint.IgnoreBlobs(ctx)
	type verifier interface {
		IterateVerified(context.Context, storage.TID, storage.TID) iter.Seq2[*storage.Transaction, error]
	}
	if mirror, ok := m.storage.(verifier); ok {
		return mirror.IterateVerified(ctx, from, storage.MaxTID)
	}
	return compare.Verified(ctx, m.storage, func(ctx context.Context) iter.Seq2[*storage.Transaction, error] {
		return m.storage.Iterate(ctx, from, storage.MaxTID)
	})
}

// add accounts for a record of l. It returns false if the rest of the log is of no use.
func (s *Search) add(l *log, r storage.Record) (more bool) {
	s.nodes = s.nodes[:0]
	if r.Data != nil && !s.scan(l, r.Data) {
		switch sibling := l != s.logs[0]; {
		case sibling && s.skipUnreadable:
			l.skipped = true
			if pickleref.Encoded(r.Data) { // a client's wrapper encodes the whole database
				return false
			}
		case sibling && pickleref.Opaque(r.Data):
			s.unknown = &Unknown{Storage: l.name, Advice: unreadableAdvice}
			return false
		default:
			l.related, s.nodes = true, append(s.nodes, l.anything())
		}
	}
	switch {
	case l.rooted:
		for _, n := range s.nodes {
			s.reach(n, l.id)
		}
	case len(s.nodes) > 0 || l.edges.Has(r.OID):
		l.edges.SetReferences(r.OID, s.nodes)
	}
	return true
}

// scan appends the nodes to which a record of l refers to s.nodes, and reports whether it is readable.
func (s *Search) scan(l *log, record []byte) (readable bool) {
	var err error
	if s.refs, err = s.scanner.References(s.refs[:0], record); err != nil {
		return false
	}
	s.nodes = l.appendNodes(s.nodes, s.refs)
	foreign := s.scanner.Foreign()
	for i := range foreign {
		target, before := l.resolve(s.scanner.ForeignDatabase(i)), len(s.nodes)
		for _, other := range s.logs {
			if target.Includes(other.name) {
				s.nodes = other.appendNodes(s.nodes, foreign[i:i+1])
			}
		}
		l.related = true
		if target.Includes(s.logs[0].name) {
			s.referrer = l.name
		}
		if len(s.nodes) > before && !target.Certain {
			s.doubt = cmp.Or(target.Mistake(), s.doubt, uncertainAdvice)
		}
	}
	return true
}

const uncertainAdvice = "some of these references may mean another storage: " + sites.DeclareHint

// root reaches what the objects of l that are no candidates refer to as of the floor, once.
func (s *Search) root(l *log) {
	if l.rooted {
		return
	}
	l.rooted = true
	for oid := range l.edges.Objects() {
		if _, candidate := slices.BinarySearch(l.candidates, oid); candidate {
			continue
		}
		s.nodes = l.edges.ReferencesOf(s.nodes[:0], oid)
		for _, n := range s.nodes {
			s.reach(n, l.id)
		}
	}
}
