//go:build long

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestUsageAndTheDryRunPredictThePack(t *testing.T) {
	t.Parallel()
	record, large := storagetest.Pickled, strings.Repeat("x", 10_000)
	for name, c := range map[string]struct {
		keys, catalog string
		garbage       [2]int64 // without history, and with 7 days
		usage, pack   string
	}{
		"one storage":    {garbage: [2]int64{4, 3}, usage: "!because", pack: "!kept"},
		"pack-gc false":  {keys: "pack-gc false", usage: "garbage counts as live, because pack-gc is false", pack: "!kept"},
		"unrelated":      {catalog: record(""), garbage: [2]int64{4, 3}, usage: "!kept for", pack: "!kept"},
		"moved":          {catalog: referenceTo("main", 1), garbage: [2]int64{2, 1}, usage: "objects kept for storage catalog: 2", pack: "objects kept for storage catalog: 2"},
		"moved, no gc":   {keys: "pack-gc false", catalog: referenceTo("main", 1), usage: "pack-gc is false", pack: "!kept"},
		"encrypted":      {catalog: ".esecret", usage: "because storage catalog may refer to it", pack: "no garbage, because storage catalog may refer to it"},
		"encrypted, set": {keys: "pack-gc true", catalog: ".esecret", garbage: [2]int64{4, 3}, usage: "!because", pack: "!because"},
	} {
		for i, days := range []int{0, 7} {
			t.Run(fmt.Sprint(name, ", days ", days), func(t *testing.T) {
				t.Parallel()
				names := []string{"main", "catalog"}
				if c.catalog == "" {
					names = names[:1]
				}
				d := newDatabases(t, c.keys, names...)
				if c.catalog != "" {
					storagetest.Commit(t, d.mirrors["catalog"], recordsByOID{0: c.catalog})
				}
				d.commitDaysAgo(20, recordsByOID{0: record(large, 1, 3, 4), 1: record(large, 2), 2: record(large), 3: record(large), 4: record(large)})
				d.commitDaysAgo(10, recordsByOID{0: record("", 4)})
				d.commitDaysAgo(1, recordsByOID{0: record("")})
				flags := fmt.Sprint(" -days ", days)
				d.expect("usage"+flags, c.usage, "!-no-gc")
				var report admin.Usage
				if err := json.Unmarshal([]byte(d.run(exitClean, "usage -last -json")), &report); err != nil {
					t.Fatal(err)
				}
				d.expect("pack -dry-run"+flags, fmt.Sprintf("would drop %d garbage objects", c.garbage[i]), c.pack)
				objects, size, _ := d.mirrors["main"].Size(t.Context())
				d.expect("pack -yes"+flags, c.pack)
				objectsAfter, sizeAfter, _ := d.mirrors["main"].Size(t.Context())
				estimate, freed := report.Packs[i], size-sizeAfter
				got, want := []int64{report.Total.GarbageObjects, estimate.Objects, objects - objectsAfter}, []int64{c.garbage[0], c.garbage[i], c.garbage[i]}
				if !cmp.Equal(got, want) || max(estimate.Bytes-freed, freed-estimate.Bytes) > freed/100 {
					t.Errorf("garbage in the table, the estimate and the pack: %v, want %v; estimated %d bytes, freed %d", got, want, estimate.Bytes, freed)
				}
			})
		}
	}
}

func TestReferencesBetweenDatabasesAreChecked(t *testing.T) {
	t.Parallel()
	d, record := newDatabases(t, "", "main", "catalog"), storagetest.Pickled
	storagetest.Commit(t, d.mirrors["main"], recordsByOID{0: record("", 1), 1: referenceTo("catalog", 0x90)}) // an old revision
	storagetest.Commit(t, d.mirrors["main"], recordsByOID{
		0: record("", 1, 2, 3), 1: referenceTo("catalog", 5), 2: referenceTo("catalog", 0x91), 3: referenceTo("elsewhere", 0x92),
		// Only main's reference to 5 leads back to 6.
		6: record("moved", 7, 0x93), 7: referenceTo("catalog", 0x94),
		8: record("garbage", 0x95), 9: referenceTo("catalog", 0x96),
	})
	storagetest.Commit(t, d.mirrors["catalog"], recordsByOID{
		0: record("", 1), 1: referenceTo("main", 0x97), 5: referenceTo("renamed", 6), 10: referenceTo("main", 8),
	})
	for _, command := range []string{"verify", "usage"} {
		d.expect(command, "dangling reference: object 0x2 (m.C) refers to the missing object 0x91 in database catalog", "-mirror main -oid 0x2",
			"object 0x3 (m.C) refers to object 0x92 in database elsewhere, which no other storage has: a dangling reference, unless",
			"missing object 0x93", "missing object 0x94 in database catalog", "!0x90", "!0x95", "!0x96", "!object 0x5", "!not all")
		d.expect(command+" -json", `"dangling":3`, `"unresolved":1`, `"from_class":"m.C","database":"catalog"`)
	}
	d.expect("verify -mirror catalog", "missing object 0x97 in database main")
	d.expect("usage -oid 7", "object 0x7 (m.C) is reachable only from object 0x5 of storage catalog", "0x6 (from catalog)", "usage -oid 0x5 -admin "+d.url+" -mirror catalog", "!garbage")
	d.expect("usage -oid 0x93", "a dangling reference to it is at the end of this path from object 0x5 of storage catalog")
	d.expect("usage -oid 0x97", "object 0x1 of storage catalog has a dangling reference to it, if the database main is this mirror")
	d.expect("usage -oid 8", "is garbage")
	d.expect("usage "+d.dir+"/main.fs", "refers to other databases, which were not read", "!dangling")
	d.expect("usage "+d.dir+"/main.fs -oid 7", "refers to other databases, which were not read", "!is garbage")
	page := d.page("verification")
	if !strings.Contains(page, "0x91</code> in database catalog") || !strings.Contains(page, "0x92</code> in database elsewhere") {
		t.Errorf("the page lacks references:\n%s", page)
	}

	d.mirrors["catalog"].Close()
	d.expect("verify", "not all references were checked: storage catalog cannot be read", "!dangling")
	d.expect("usage -oid 7", "may be from another storage", "storage catalog cannot be read", "!garbage")
	d.expect("usage", "garbage counts as live, because storage catalog may refer to it: it cannot be searched", "!dangling")
	d.expect("pack -dry-run", "would drop 0 garbage objects and 2 revisions")
	d.expect("pack -yes", "removed no garbage, because storage catalog")
}

func (d *databases) page(view string) string {
	d.t.Helper()
	response, err := http.Get(d.url + "/?mirror=main&view=" + view)
	if err != nil {
		d.t.Fatal(err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body) // the caller notices what is missing
	return string(body)
}
