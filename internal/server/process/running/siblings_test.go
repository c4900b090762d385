package running_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// referenceToOne is a record that refers to object 1 of another database.
const referenceToOne = "\x80\x03cm\nC\n.\x80\x03](U\x01nU\x02dbC\x08\x00\x00\x00\x00\x00\x00\x00\x01\x86eQ."

type records = map[storage.OID]string

func siblingSections(t *testing.T, dir string, sections ...string) *config.Config {
	return configtest.Load(t,
		"<zeo>\naddress 127.0.0.1:0\n</zeo>\n"+strings.ReplaceAll(strings.Join(sections, ""), "$CONFIG_DIR", dir), nil)
}

func fileSection(name string) string {
	return "<filestorage " + name + ">\npath $CONFIG_DIR/" + name + ".fs\n</filestorage>\n"
}

// survivesPack packs s, and reports whether it still has object 1.
func survivesPack(t *testing.T, s storage.Storage) bool {
	t.Helper()
	if err := s.(storage.Packer).Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true}); err != nil {
		t.Fatal(err)
	}
	_, err := s.LoadBefore(t.Context(), 1, storage.MaxTID)
	return err == nil
}

func TestPacksOfFilesAndMirrorsKeepWhatTheOtherRefersTo(t *testing.T) {
	t.Parallel()
	empty := storagetest.Pickled("")
	for name, sections := range map[string][]string{
		"file from mirror": {fileSection("packed"), configtest.MirrorSection("other", "", "")},
		"mirror from file": {configtest.MirrorSection("packed", "", ""), fileSection("other")},
		"file from file":   {fileSection("packed"), fileSection("other")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := configtest.Open(t, siblingSections(t, t.TempDir(), sections...))
			packed, other := o.Storages["packed"], o.Storages["other"]
			storagetest.Commit(t, packed, records{0: empty, 1: empty})
			storagetest.Commit(t, other, records{0: referenceToOne})
			if !survivesPack(t, packed) {
				t.Fatal("the pack has removed an object in use")
			}
			storagetest.Commit(t, other, records{0: empty})
			survivesPack(t, other)
			if storagetest.Commit(t, packed, records{0: empty}); survivesPack(t, packed) {
				t.Error("the pack has kept garbage")
			}
		})
	}
}

func TestADatabaseWithoutGarbageCollectionUsesAllItsObjects(t *testing.T) {
	t.Parallel()
	o := configtest.Open(t,
		siblingSections(t, t.TempDir(), configtest.MirrorSection("packed", "", ""), configtest.MirrorSection("other", "pack-gc false", "")))
	empty := storagetest.Pickled("")
	storagetest.Commit(t, o.Storages["packed"], records{0: empty, 1: empty})
	storagetest.Commit(t, o.Storages["other"], records{0: empty, 1: referenceToOne})
	if !survivesPack(t, o.Storages["other"]) || !survivesPack(t, o.Storages["packed"]) {
		t.Error("a pack has removed an object that a program may use")
	}
}

func TestSettingPackGCCollectsGarbageBesideAnEncryptedDatabase(t *testing.T) {
	t.Parallel()
	dir, encrypted := t.TempDir(), configtest.MirrorSection("other", "pack-gc false", "state-dir $CONFIG_DIR/other")
	before := siblingSections(t, dir, configtest.MirrorSection("packed", "", "state-dir $CONFIG_DIR/packed"), encrypted)
	o := configtest.Open(t, before)
	storagetest.Commit(t, o.Storages["packed"], records{0: storagetest.Pickled(""), 1: storagetest.Pickled("")})
	storagetest.Commit(t, o.Storages["other"], records{0: ".esecret"})
	if !survivesPack(t, o.Storages["packed"]) {
		t.Fatal("the pack has removed an object that may be in use")
	}
	after := siblingSections(t, dir, configtest.MirrorSection("packed", "pack-gc true", "state-dir $CONFIG_DIR/packed"), encrypted)
	if _, err := o.Reload(t.Context(), before, after, nil, false); err != nil {
		t.Fatal(err)
	}
	if survivesPack(t, o.Storages["packed"]) {
		t.Error("the pack has kept garbage")
	}
}

func TestAReloadThatTurnsGarbageCollectionOnAsksForARestart(t *testing.T) {
	t.Parallel()
	dir, state := t.TempDir(), "state-dir $CONFIG_DIR/state"
	d := config.Diff(siblingSections(t, dir, configtest.MirrorSection("main", "pack-gc false", state)),
		siblingSections(t, dir, configtest.MirrorSection("main", "", state)))
	if got := strings.Join(d.Fixed, "; "); got != "storage main: changing pack-gc requires a restart" {
		t.Errorf("the reload is refused with %q", got)
	}
}
