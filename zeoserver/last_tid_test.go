package zeoserver_test

import (
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// opaqueWrapper hides a mirror, so that the server is not notified of direct commits.
type opaqueWrapper struct{ storage.Storage }

// silentNotifier is like opaqueWrapper, but makes the server wait for notifications.
type silentNotifier struct{ storage.Storage }

func (silentNotifier) Subscribe(func(storage.Invalidation)) (cancel func()) { return func() {} }

func TestEveryLastTIDAfterAVoteCoversUnreportedCommits(t *testing.T) {
	t.Parallel()
	for name, wrap := range map[string]func(storage.Storage) storage.Storage{
		"no notifications":  func(s storage.Storage) storage.Storage { return opaqueWrapper{s} },
		"lost notification": func(s storage.Storage) storage.Storage { return silentNotifier{s} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				m := storagetest.NewMirror(t, "a", "b")
				c := serveOnPipes(t, serving(wrap(m))).connect(t)
				direct, err := storage.Transact(t.Context(), m, storage.Meta{}, func(tx *storage.Tx) error { return tx.Put(1, []byte("direct")) })
				if err != nil {
					t.Fatal(err)
				}
				c.stage(1, write{2, 0, "client"})
				c.queue("lastTransaction")
				c.must("vote", number(1))
				calls := map[zeowire.ID]bool{c.begin("lastTransaction"): true, c.begin("lastTransaction"): true}
				for len(calls) > 0 {
					reply := c.message()
					if last, _ := reply.Args.TID(); reply.IsReply() && last != direct {
						t.Errorf("the last tid is %v, want %v", last, direct)
					}
					delete(calls, reply.ID)
				}
				if got, _, _ := c.load(1, direct+1); got != "direct" {
					t.Errorf("loaded %q", got)
				}
				c.must("tpc_finish", number(1))
			})
		})
	}
}
