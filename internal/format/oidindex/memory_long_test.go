//go:build long && !race

package oidindex

import (
	"bytes"
	"math/rand/v2"
	"os"
	"runtime"
	"testing"
)

// Not parallel: it measures the memory of the process.
func TestTheIndexIsSmall(t *testing.T) {
	objects := uint64(100_000)
	if os.Getenv("RAIDSTORAGE_CRASH_STATES") != "" { // selects the full size, as in filestorage
		objects = 1_000_000
	}
	for _, shape := range indexShapes(objects) {
		x, built := fillIndex(objects, shape)
		if uint64(x.Len()) != objects {
			t.Fatalf("%s: %d objects", shape.name, x.Len())
		}
		random := rand.New(rand.NewPCG(1, 2))
		for range 1000 {
			i := random.Uint64N(objects)
			if got := x.Get(shape.oid(i)); got != int64(100+i) {
				t.Fatalf("%s: oid %v is at %d, want %d", shape.name, shape.oid(i), got, 100+i)
			}
		}
		var file bytes.Buffer
		x.Sort()
		if err := Write(&file, x.From(0), 1<<40, false); err != nil {
			t.Fatal(err)
		}
		runtime.KeepAlive(x)
		x = nil
		before := heap()
		x, _, err := Read(bytes.NewReader(file.Bytes()), int64(file.Len()), 0)
		if err != nil {
			t.Fatalf("%s: %v", shape.name, err)
		}
		if uint64(x.Len()) != objects {
			t.Fatalf("%s: %d objects", shape.name, x.Len())
		}
		loaded := float64(heap()-before) / float64(objects)
		t.Logf("%-20s %5.2f bytes for an object, %5.2f after loading", shape.name, built, loaded)
		if built > shape.bound || loaded > shape.bound {
			t.Errorf("%s: %.2f bytes for an object, %.2f after loading, want %.0f at most", shape.name, built, loaded, shape.bound)
		}
		runtime.KeepAlive(x)
		runtime.KeepAlive(&file)
	}
}
