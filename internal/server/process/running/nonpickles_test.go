package config_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestAMirrorWithAZEOBackendRefusesToPackAwayARecordThatIsNoPickle(t *testing.T) {
	t.Parallel()
	dir, address := t.TempDir(), serveMemory(t)
	section := func(keys string) string {
		return mirrorSection("main", keys, "state-dir $CONFIG_DIR/state\n<zeoclient b>\nserver "+address+"\n"+keys+"\n</zeoclient>")
	}
	o, err := siblingSections(t, dir, section("")).Open(t.Context(), nil)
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
	if !survivesPack(t, open(t, siblingSections(t, dir, section("pack-gc false"))).Storages["main"]) {
		t.Error("the pack has removed the record")
	}
}
