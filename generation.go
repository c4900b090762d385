package raidstorage

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/mirror/health"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

// A restore, or the acceptance of a rewritten log, can change data under the same tids. Each begins a generation (rule S16), in
// the same update of the membership record that chooses the log. The backups then write a new base, and the other
// backends have their blobs compared (recovery_blobs.go, startup_blobs.go).

// Generation implements [health.Generational].
func (h healthMonitor) Generation() health.Generation {
	g := h.m.membership().Generation
	return health.Generation{ID: g.ID, Blobs: g.Blobs}
}

// beginGeneration begins one for a log that ends at end.
func (m *membership) beginGeneration(origin opening.Origin, end TID) {
	g := &m.Generation
	g.ID = rand.Text()
	switch {
	case origin.Served:
	case origin.Archived && origin.Blobs == g.Blobs:
		g.Replaced = end // a released version may have archived other blobs than the backends have
	default:
		g.Blobs, g.Replaced, g.Foreign = g.ID, end, end
		m.Backends.EditAll(func(e *roster.Entry) { e.Matched = false })
	}
}

// beginFirstGeneration begins the generation of a first start with data, which may get the archive of a lost mirror.
func (st *startup) beginFirstGeneration(ctx context.Context, next *membership, log candidate) error {
	next.Generation.Blobs = st.origin.Blobs
	next.beginGeneration(st.origin, log.end())
	if isChosen := len(st.m.cfg.Force) > 0 || st.m.cfg.Restored || len(st.rewritten) > 0; !isChosen {
		next.Generation.Replaced, next.Generation.Foreign = 0, 0 // no backend has authority over the blobs of another
		return nil
	}
	var equal []candidate
	for _, name := range next.Backends.InSync() {
		equal = append(equal, candidate{s: st.m.backendNamed(name).snapshot().session, last: log.last})
	}
	return st.checkBlobsAlike(ctx, next, equal)
}

// haveLostSums reports whether all lack sums that they have had. A person has then replaced their files, and nothing is
// left that could show a rewrite. A crash can explain the lack for a log, but not for its blobs.
func (st *startup) haveLostSums(all []candidate) bool {
	crashed := st.m.ledger.closedAt == 0
	isFamiliar := func(c candidate) bool {
		blobsToo, isBare := st.bare[c.s]
		return !isBare || crashed && !blobsToo
	}
	return st.m.membership().Generation.Summed && !slices.ContainsFunc(all, isFamiliar)
}

// generationNote names a copy of the generation. Versions up to 0.7 drop it from the record, but leave notes alone.
const generationNote = "generation"

type notedGeneration struct {
	Mirror     string                  `json:"mirror"`
	Generation health.GenerationRecord `json:"generation"`
}

// inheritGeneration gives a record without a generation the last one that its mirror had.
func (l *ledger) inheritGeneration(ctx context.Context, record *Membership) {
	book, ok := l.m.Notebook()
	if !ok || record.Epoch == 0 {
		return
	}
	text, err := deadline.Call(ctx, deadline.Policy{Timeout: l.m.tunables().Timeouts.Register}, func(ctx context.Context) (json.RawMessage, error) {
		return book.ReadNote(ctx, generationNote)
	})
	if err == nil && text != nil {
		err = json.Unmarshal(text, &l.noted)
	}
	switch {
	case record.Generation.ID != "":
	case err != nil:
		l.m.cfg.Logger.Warn("cannot read the copy of the mirror's generation", "err", err)
	case l.noted.Mirror == record.Mirror:
		record.Generation = l.noted.Generation
	}
}

// noteGeneration brings the copy up to date. After a failure, the next start does. The caller holds the commit slot.
func (l *ledger) noteGeneration(ctx context.Context) {
	record := l.m.membership().stored()
	note := notedGeneration{record.Mirror, record.Generation}
	book, ok := l.m.Notebook()
	if !ok || note.Generation.ID == "" || reflect.DeepEqual(note, l.noted) || l.unstored.Load() {
		return
	}
	text, _ := json.Marshal(note) // it has only strings and tids
	err := deadline.Do(ctx, deadline.Policy{Timeout: l.m.tunables().Timeouts.Register}, func(ctx context.Context) error {
		return book.WriteNote(ctx, generationNote, text)
	})
	if err != nil {
		l.m.cfg.Logger.Warn("cannot store the copy of the mirror's generation", "err", err)
	}
}
