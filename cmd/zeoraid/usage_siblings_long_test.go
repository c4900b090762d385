//go:build long

package main

import (
	"encoding/json"
	"fmt"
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
