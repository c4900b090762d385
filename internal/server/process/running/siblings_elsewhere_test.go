package running_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func fileSectionWith(name, keys string) string {
	return strings.Replace(fileSection(name), "</", keys+"\n</", 1)
}

// Without rule K24: An item is moved to a database on another server, and the next pack removes its data.
func TestGarbageStaysWhileARecordRefersToAnotherServer(t *testing.T) {
	t.Parallel()
	const (
		lacksName    = "<site s>\ndatabase main packed\ndatabase catalog other\n</site>\n"
		declaresName = "<site s>\ndatabase main packed\ndatabase db other\n</site>\n"
	)
	mirror, other := configtest.MirrorSection("packed", "", ""), configtest.MirrorSection("other", "", "")
	nested := func(keys string) string {
		return "<raidstorage packed>\n" + configtest.MirrorSection("inner", keys, "state-dir $CONFIG_DIR/inner") + "</raidstorage>\n"
	}
	for name, c := range map[string]struct {
		sections []string
		stays    bool
	}{
		"mirror":                      {[]string{mirror}, true},
		"mirror with pack-gc true":    {[]string{configtest.MirrorSection("packed", "pack-gc true", "")}, false},
		"file":                        {[]string{fileSection("packed")}, true},
		"file with pack-gc true":      {[]string{fileSectionWith("packed", "pack-gc true")}, false},
		"nested":                      {[]string{nested("")}, true},
		"nested with pack-gc true":    {[]string{nested("pack-gc true")}, false},
		"memory":                      {[]string{"<raidstorage packed>\n<mappingstorage a>\n</mappingstorage>\n</raidstorage>\n"}, false},
		"another storage can be that": {[]string{mirror, other}, false},
		"the site declares the name":  {[]string{declaresName, mirror, other}, false},
		"the site lacks the name":     {[]string{lacksName, mirror, other}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, empty := configtest.Open(t, siblingSections(t, t.TempDir(), c.sections...)).Storages["packed"], storagetest.Pickled("")
			storagetest.Commit(t, s, records{0: empty, 1: empty, 2: referenceToOne}) // the evidence is garbage too
			for round := range 2 {
				if storagetest.Commit(t, s, records{0: empty}); survivesPack(t, s) != c.stays {
					t.Fatalf("after pack %d, the object stays: %t", round, !c.stays)
				}
			}
		})
	}
}

func TestOnePackWithPackGCEndsTheEffectOfAStrayReference(t *testing.T) {
	r, empty := newRestarts(t, durableMirror("packed")), storagetest.Pickled("")
	r.put("packed", records{2: referenceToOne})
	r.wantPack(true, false)
	r.packed = configtest.MirrorSection("packed", "pack-gc true", "state-dir $CONFIG_DIR/packed")
	r.restart(nil)
	r.wantPack(false, false)
	r.packed = durableMirror("packed")
	r.restart(nil)
	r.put("packed", records{3: empty})
	r.wantPack(false, false)
	if _, err := storage.Load(t.Context(), r.Storages["packed"], 3); err == nil {
		t.Error("the pack has kept garbage")
	}
}

// The database on the other server may use the garbage of "other", which refers to object 1.
func TestASiblingThatRefersToAnotherServerUsesAllItsObjects(t *testing.T) {
	t.Parallel()
	const site = "<site s>\ndatabase db packed\ndatabase catalog other\n</site>\n"
	o, empty := configtest.Open(t, siblingSections(t, t.TempDir(), site, configtest.MirrorSection("packed", "", ""),
		configtest.MirrorSection("other", "", ""))), storagetest.Pickled("")
	storagetest.Commit(t, o.Storages["packed"], records{0: empty, 1: empty})
	far := strings.NewReplacer("db", "xy", "\x00\x01\x86", "\x00\x09\x86").Replace(referenceToOne)
	storagetest.Commit(t, o.Storages["other"], records{0: far, 1: referenceToOne})
	if !survivesPack(t, o.Storages["other"]) || !survivesPack(t, o.Storages["packed"]) {
		t.Error("a pack has removed an object that the other server may use")
	}
}

func TestAMirrorOfZEOServersIsPackedDespiteAReferenceToAnotherServer(t *testing.T) {
	t.Parallel()
	s := configtest.Open(t, siblingSections(t, t.TempDir(), configtest.RemoteSection(serveMemory(t), ""))).Storages["remote"]
	storagetest.Commit(t, s, records{0: referenceToOne})
	if err := s.(storage.Packer).Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true}); err != nil {
		t.Error(err)
	}
}

func TestAFileKeepsItsGarbageBesideAnEncryptedDatabase(t *testing.T) {
	encrypted := fileSectionWith("other", "pack-gc false")
	r := newRestarts(t, fileSection("packed"), encrypted)
	r.put("other", records{0: ".esecret"})
	r.wantPack(true, false)
	r.packed = fileSectionWith("packed", "pack-gc true")
	r.restart(nil, encrypted)
	r.wantPack(false, false)
}
