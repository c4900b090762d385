package running_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestAMirrorWithAZEOBackendRefusesToPackAwayARecordThatIsNoPickle(t *testing.T) {
	t.Parallel()
	dir, address := t.TempDir(), serveMemory(t)
	section := func(keys string) string {
		return configtest.MirrorSection("main", keys,
			"state-dir $CONFIG_DIR/state\n<zeoclient b>\nserver "+address+"\n"+keys+"\n</zeoclient>")
	}
	o, err := running.Open(t.Context(), siblingSections(t, dir, section("")), nil)
	if err != nil {
		t.Fatal(err)
	}
	storagetest.Commit(t, o.Storages["main"], records{0: storagetest.Pickled(""), 1: "hello"})
	err = o.Mirrors["main"].Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true})
	if err == nil || !strings.Contains(err.Error(), "not a pickle") || !strings.Contains(err.Error(), "set pack-gc false") {
		t.Errorf("the pack has returned %v", err)
	}
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	if !survivesPack(t, configtest.Open(t, siblingSections(t, dir, section("pack-gc false"))).Storages["main"]) {
		t.Error("the pack has removed the record")
	}
}
