//go:build long && linux

package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// repairs damages a record of several sectors and a blob, and repairs them.
func (w *crashWork) repairs() {
	ctx := context.Background()
	s := w.open()
	c := w.committer(s, 0)
	text := strings.Repeat("the right data, ", 200)
	c.transaction(false, false, c.store)
	record := c.transaction(false, false, func(txn storage.Txn) {
		w.must(txn.Store(ctx, 1, 0, []byte(storagetest.Pickled(text))))
		w.must(txn.(storage.BlobTxn).StoreBlob(ctx, 2, 0, []byte(blobPickle), strings.NewReader("the right blob")))
	})
	c.transaction(false, false, func(txn storage.Txn) {
		w.must(txn.Store(ctx, 3, 0, []byte(storagetest.Pickled("after"))))
	})
	blob, err := s.BlobPath(ctx, 2, record)
	w.must(err)
	w.must(s.Close())

	w.mark("rotting", "record")
	wrong := strings.ToUpper(text)
	w.overwrite(w.path, text, wrong)
	w.mark("rotten", "record")
	s = w.open()
	_, err = s.MendRecord(ctx, 1, record, []byte(storagetest.Pickled(wrong)), []byte(storagetest.Pickled(text)))
	w.must(err)
	w.mark("repaired", "record")

	w.mark("rotting", "blob")
	w.must(os.Chmod(blob, 0o600))
	w.overwrite(blob, "right", "wrong")
	w.mark("rotten", "blob")
	good, err := storage.SumBlob(ctx, strings.NewReader("the right blob"))
	w.must(err)
	stamp, err := s.BlobStamp(ctx, 2, record)
	w.must(err)
	staged, err := s.StageBlob(ctx, 2, record, good, strings.NewReader("the right blob"))
	w.must(err)
	_, err = staged.Place(ctx, stamp)
	w.must(err)
	w.mark("repaired", "blob")
	w.must(s.Close())
}

// overwrite changes bytes of a file, durably.
func (w *crashWork) overwrite(path, from, to string) {
	b, err := os.ReadFile(path)
	w.must(err)
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	w.must(err)
	_, err = f.WriteAt([]byte(to), int64(bytes.Index(b, []byte(from))))
	w.must(err)
	w.must(f.Sync())
	w.must(f.Close())
}

// After a power failure during a repair, Open must find the record and the blob either unchanged or
// repaired. Once the repair has completed, they must be repaired.
func TestRepairIsAtomicAcrossPowerFailures(t *testing.T) {
	t.Parallel()
	states, seed := int(seeded.Number(t, filefixture.EnvStates, 150)), seeded.Number(t, envSeed, 1)
	tr := record(t, "repair", seed)
	mixed, err := tr.playRepair(states)
	if err != nil {
		tr.fail(t, err)
	}
	t.Logf("%d different states, %d of them with a part of the record written, seed %d", tr.states, mixed, seed)
	if tr.states < min(states/4, 100) || mixed == 0 { // only about 350 states exist
		t.Error("too few states")
	}
}

// The campaign must detect a patch that is written without its journal entry.
func TestRepairCrashCampaignDetectsAMissingJournalEntry(t *testing.T) {
	t.Parallel()
	tr := record(t, "repair", 1)
	synced := false
	tr.ops = tr.without(func(i int, op fsOp) bool {
		mine := op.Path == crashData+".mending" && (op.Kind == "sync" || op.Kind == "write")
		synced = synced || mine
		return mine
	})
	if _, err := tr.playRepair(400); err == nil || !synced {
		t.Errorf("the campaign did not detect the missing journal entry (%v)", err)
	}
}

// playRepair examines crash states, and counts those in which the record was partly patched before
// Open.
func (tr *crashTrial) playRepair(states int) (mixed int, err error) {
	logs := make(map[string][]loggedTxn) // by mark
	p := newPowerFS(tr.ops)
	for i, op := range tr.ops {
		p.apply(i)
		if op.Kind != "mark" {
			continue
		}
		if err := p.completeImage().place(tr.dir); err != nil {
			return 0, err
		}
		store := tr.store()
		store.rotten = !strings.HasPrefix(string(op.Data), "repaired ")
		if logs[string(op.Data)], err = store.open(); err != nil {
			return 0, err
		}
	}
	if slices.Equal(logs["rotten record"], logs["repaired record"]) || slices.Equal(logs["rotten blob"], logs["repaired blob"]) {
		return 0, errors.New("the logs are the same")
	}
	for pass := 0; pass < maxPasses && tr.states < states; pass++ {
		p, word, what := newPowerFS(tr.ops), "", ""
		for i, op := range tr.ops {
			p.apply(i)
			if op.Kind == "mark" {
				word, what, _ = strings.Cut(string(op.Data), " ")
			}
			if word != "rotten" && word != "repaired" {
				continue
			}
			im := p.sample(rand.New(rand.NewPCG(tr.seed, uint64(pass)<<32|uint64(i))))
			if _, known := tr.seen[im.sum()]; known && word != "repaired" {
				continue
			}
			if bytes.Contains(im[crashData], []byte("the right")) && bytes.Contains(im[crashData], []byte("THE RIGHT")) {
				mixed++
			}
			if err := im.place(tr.dir); err != nil {
				return mixed, err
			}
			store := tr.store()
			store.rotten = word == "rotten"
			log, err := store.open()
			switch {
			case err != nil:
			case slices.Equal(log, logs["repaired "+what]):
			case word == "repaired":
				err = errors.New("the completed repair was lost")
			case !slices.Equal(log, logs["rotten "+what]):
				err = errors.New("the log matches neither the damaged nor the repaired state")
			}
			if err == nil {
				err = store.commitAndCheck()
			}
			if err != nil {
				return mixed, fmt.Errorf("pass %d, after operation %d: %w", pass, i, tr.explain(i, err))
			}
			tr.seen[im.sum()] = log
			tr.states++
		}
	}
	return mixed, nil
}
