//go:build long || interop

package histories_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
)

// This file holds the writers of the killed process. They report each step before they take it.

// killWriter commits to its own objects and to the shared counters.
type killWriter struct {
	*child
	g    int
	rng  *rand.Rand
	oids []raidstorage.OID
	n    int // transactions so far

	last   raidstorage.TID            // a transaction that can be undone, as it changed only own objects; or 0
	before map[raidstorage.OID][]byte // the data before last; nil for objects that it created
}

// step commits one transaction, retrying on conflicts.
func (w *killWriter) step(ctx context.Context) error {
	kind := "change"
	switch p := w.rng.IntN(100); {
	case p < 15 && w.last != 0:
		kind = "undo"
	case p < 25 && len(w.oids) > 8:
		kind = "delete"
	}
	var created []raidstorage.OID
	if kind == "change" && (len(w.oids) < 6 || w.rng.IntN(3) == 0) {
		var err error
		if created, err = w.m.NewOIDs(ctx, 1+w.rng.IntN(3)); err != nil {
			return err
		}
		names := make([]string, len(created))
		for i, oid := range created {
			names[i] = oid.String()
		}
		w.writeLine("oids %s", strings.Join(names, ","))
	}
	w.n++
	for try := 0; ; try++ {
		name := fmt.Sprintf("r%d/g%d/%d.%d/%s", w.order.Round, w.g, w.n, try, kind)
		err := w.attempt(ctx, kind, name, created)
		if _, conflict := errors.AsType[*raidstorage.ConflictError](err); !conflict {
			return err
		}
	}
}

// attempt commits one transaction and checks the result.
func (w *killWriter) attempt(ctx context.Context, kind, name string, created []raidstorage.OID) error {
	txn, err := w.m.Begin(ctx, raidstorage.Meta{User: fmt.Appendf(nil, "writer %d", w.g), Description: []byte(name)})
	if err != nil {
		return err
	}
	defer func() { _ = txn.Abort(ctx) }() // no effect after Finish
	s := &killStaging{w: w, txn: txn, content: killContent{}, before: map[raidstorage.OID][]byte{}}
	switch kind {
	case "undo":
		err = s.undo(ctx)
	case "delete":
		err = s.delete(ctx)
	default:
		err = s.change(ctx, created)
	}
	if err != nil || len(s.content) == 0 {
		return err
	}
	vote, err := txn.Vote(ctx)
	if err != nil {
		return err
	}
	if kind == "undo" && !slices.Equal(vote.Changed, slices.Sorted(maps.Keys(s.content))) {
		return fmt.Errorf("undo of %v changed %v, not %v", w.last, vote.Changed, s.content)
	}
	w.writeLine("try %s %v", name, s.content)
	tid, err := txn.Finish(ctx)
	if err != nil {
		return err
	}
	w.writeLine("ack %v %s", tid, name)
	w.last, w.before = 0, nil
	if kind != "undo" && !s.shared {
		w.last, w.before = tid, s.before
	}
	w.oids = slices.DeleteFunc(append(w.oids, created...), func(oid raidstorage.OID) bool { return s.content[oid] == "-" })
	if kind == "undo" { // an undo restores deleted objects
		for oid, digest := range s.content {
			if digest != "-" && !slices.Contains(w.oids, oid) {
				w.oids = append(w.oids, oid)
			}
		}
	}
	return w.readBack(ctx, tid, s.content)
}

// readBack reads back an acknowledged transaction, from whichever backend the mirror chooses.
func (w *killWriter) readBack(ctx context.Context, tid raidstorage.TID, content killContent) error {
	if last, err := w.m.LastTID(ctx); err != nil || last < tid {
		return fmt.Errorf("after commit %v the last tid is %v (%w)", tid, last, err)
	}
	for oid, digest := range content {
		rev, err := w.m.LoadBefore(ctx, oid, tid+1)
		if _, gone := errors.AsType[*raidstorage.NotFoundError](err); gone {
			rev, err = raidstorage.Revision{Serial: tid}, nil
		}
		if err != nil || rev.Serial != tid || killDigest(rev.Data) != digest {
			return fmt.Errorf("object %v, committed as %s by %v, reads as %s of %v (%w)", oid, digest, tid, killDigest(rev.Data), rev.Serial, err)
		}
		break // one object suffices
	}
	return nil
}

// killStaging is a transaction that is being staged.
type killStaging struct {
	w       *killWriter
	txn     raidstorage.Txn
	content killContent
	before  map[raidstorage.OID][]byte
	shared  bool // whether it changes a counter
}

// store writes the next revision of oid, unless the object was deleted.
func (s *killStaging) store(ctx context.Context, oid raidstorage.OID, isNew bool) error {
	rev, err := s.w.m.LoadBefore(ctx, oid, raidstorage.MaxTID)
	if _, missing := errors.AsType[*raidstorage.NotFoundError](err); missing {
		if !isNew && !isKillCounter(oid) {
			return nil
		}
		rev, err = raidstorage.Revision{}, nil
	}
	if err != nil {
		return err
	}
	_, count := parseKillHeader(rev.Data)
	data := fmt.Appendf(nil, killHeader, rev.Serial, count+1)
	size := s.w.rng.IntN(400)
	if s.w.rng.IntN(40) == 0 {
		size = s.w.rng.IntN(200_000)
	}
	filler := make([]byte, size)
	for i := 0; i < len(filler); i += 8 {
		word := raidstorage.TID(s.w.rng.Uint64()).Bytes()
		copy(filler[i:], word[:])
	}
	data = append(data, filler...)
	s.before[oid], s.content[oid] = rev.Data, killDigest(data)
	return s.txn.Store(ctx, oid, rev.Serial, data)
}

// parseKillHeader returns 0, 0 for no data.
func parseKillHeader(data []byte) (read raidstorage.TID, count int) {
	var serial uint64
	if n, _ := fmt.Sscanf(string(data[:min(len(data), 64)]), "read %x count %d ", &serial, &count); n != 2 {
		return 0, 0
	}
	return raidstorage.TID(serial), count
}

func (s *killStaging) change(ctx context.Context, created []raidstorage.OID) error {
	for _, oid := range created {
		if err := s.store(ctx, oid, true); err != nil {
			return err
		}
	}
	for range min(2, len(s.w.oids)) {
		oid := s.w.oids[s.w.rng.IntN(len(s.w.oids))]
		if _, again := s.content[oid]; !again {
			if err := s.store(ctx, oid, false); err != nil {
				return err
			}
		}
	}
	if s.shared = s.w.rng.IntN(3) > 0; s.shared {
		return s.store(ctx, killCounter(s.w.rng.IntN(4)), true)
	}
	return nil
}

func (s *killStaging) delete(ctx context.Context) error {
	oid := s.w.oids[s.w.rng.IntN(len(s.w.oids))]
	rev, err := s.w.m.LoadBefore(ctx, oid, raidstorage.MaxTID)
	if _, missing := errors.AsType[*raidstorage.NotFoundError](err); missing {
		s.w.oids = slices.DeleteFunc(s.w.oids, func(o raidstorage.OID) bool { return o == oid })
		return nil
	}
	if err != nil {
		return err
	}
	s.before[oid], s.content[oid] = rev.Data, "-"
	return s.txn.Delete(ctx, oid, rev.Serial)
}

func (s *killStaging) undo(ctx context.Context) error {
	txn, ok := s.txn.(raidstorage.UndoTxn)
	if !ok {
		return errors.New("the mirror cannot undo")
	}
	for oid, data := range s.w.before {
		s.content[oid] = killDigest(data)
	}
	return txn.Undo(ctx, s.w.last)
}
