package mirrortests

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// commitAs commits one object, a simulated second after the previous transaction.
func (w *world) commitAs(m *raidstorage.Mirror, user, description string, oid raidstorage.OID, data string) raidstorage.TID {
	letPass(time.Second)
	meta := raidstorage.Meta{User: []byte(user), Description: []byte(description)}
	tid, err := raidstorage.Transact(w.T.Context(), m, meta, func(tx *raidstorage.Tx) error { return tx.Put(oid, []byte(data)) })
	wantSame(w.T, "commit", err, nil)
	return tid
}

// wantPackRefused checks that a pack is refused, and which later time the refusal offers.
func wantPackRefused(t *testing.T, m *raidstorage.Mirror, through, later raidstorage.TID) {
	t.Helper()
	err := m.Pack(t.Context(), storage.PackOptions{Through: through, GC: true})
	refusal := mirrorfixture.WantErr[*storage.InvalidError](t, "Pack", err)
	if advice, _, _ := strings.Cut(refusal.Reason, " or later"); !strings.Contains(advice, later.String()) {
		t.Errorf("want the advice to pack to %v: %v", later, err)
	}
}

func TestZEOServersAreNotPackedBeforeUndeletedObjectsAreAttached(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		state := w.tree(m)[2]
		deleted := w.commitAs(m, "ann", "delete", 0, storagetest.Pickled("root"))
		description := fmt.Sprintf("zeoraid undelete %v as of %v", raidstorage.OID(1), state)
		undeleted := w.commitAs(m, "zeoraid", description, 1, storagetest.Pickled("child"))
		w.commitAs(m, "ann", "news", 0, storagetest.Pickled("root with news"))
		attached := w.commitAs(m, "ann", "attach", 0, storagetest.Pickled("root", 1))

		wantPackRefused(t, m, deleted, attached)
		wantPackRefused(t, m, undeleted, attached)
		mustPack(t, m, state)
		mustPack(t, m, attached)
		mirrorfixture.WantData(t, m, 1, storagetest.Pickled("child"))
	})
}

func TestZEOServersAreNotPackedBetweenADeletionAndTheLastStepOfItsReturn(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		state := w.tree(m)[2]
		deleted := w.commitAs(m, "ann", "delete", 0, storagetest.Pickled("root"))
		description := fmt.Sprintf("zeoraid undelete /site/report from before %v", deleted)
		w.commitAs(m, " zeoraid", description, 0, storagetest.Pickled("root", 1))
		lastStep := w.commitAs(m, " zeoraid", description, 1, storagetest.Pickled("child"))
		w.commitAs(m, "ann", description, 0, storagetest.Pickled("a user's text is no undelete", 1))

		wantPackRefused(t, m, deleted, lastStep)
		mustPack(t, m, state)
		mustPack(t, m, lastStep)
		mirrorfixture.WantData(t, m, 1, storagetest.Pickled("child"))
	})
}
