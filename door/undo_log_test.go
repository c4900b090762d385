package door_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// In an entry of ZEO's undo log, such keys replace the transaction's own fields.
func TestUndoLogKeepsExtensionKeysThatAreNamedLikeItsFields(t *testing.T) {
	o := newOrigin(t, zeoserver.Config{})
	o.proxy("proxy", "server")
	var pairs []zeowire.Pair
	for _, key := range []string{"id", "time", "size", "user_name", "description"} {
		pairs = append(pairs, zeowire.Entry(key, zeowire.Text("own "+key)))
	}
	extension, err := zeowire.AppendPickle(nil, zeowire.Dict(pairs...))
	o.check(err)
	txn, err := o.client("server", zeoclient.Options{}).Begin(t.Context(), storage.Meta{User: []byte("ann"), Extension: extension})
	o.check(err)
	o.check(txn.Store(t.Context(), 1, 0, []byte("data")))
	_, err = txn.Vote(t.Context())
	o.check(err)
	tid, err := txn.Finish(t.Context())
	o.check(err)
	log, err := o.client("proxy", zeoclient.Options{}).UndoLog(t.Context(), 0, 1, nil)
	o.check(err)
	if got := log[0]; got.TID != tid || string(got.User) != "ann" || string(got.Extension) != string(extension) {
		t.Errorf("the entry of %v has the tid %v, the user %q and the extension %q", tid, got.TID, got.User, got.Extension)
	}
}
