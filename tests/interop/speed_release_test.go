//go:build interop && compare

package interop_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/reports/loadgen"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// contender is a server on two files, whose data is ten times its record cache.
type contender struct {
	target  loadgen.Target
	objects *loadgen.Objects
	client  storage.Storage
	blob    storage.OID // the last one that was uploaded
}

func startContender(ctx context.Context, t *testing.T, program string) *contender {
	dir := t.TempDir()
	conf := fmt.Sprintf("<zeo>\naddress %s\n</zeo>\n<admin>\naddress %s\n</admin>\n<raidstorage 1>\ncache-size 3MB\nstate-dir %s/state\n", freeAddress(t), freeAddress(t), dir)
	for _, name := range []string{"a", "b"} {
		conf += fmt.Sprintf("<filestorage %s>\npath %s.fs\nblob-dir %[2]s\n</filestorage>\n", name, filepath.Join(dir, name))
	}
	path := filepath.Join(dir, "zeo.conf")
	if err := os.WriteFile(path, []byte(conf+"</raidstorage>\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c := &contender{target: loadgen.Target{Address: serveProgram(ctx, t, program, "-config", path).zeo, Storage: "1"}}
	var err error
	if c.objects, err = loadgen.Populate(ctx, c.target, 100_000, 300); err != nil {
		t.Fatal(err)
	}
	return c
}

// TestSpeedBesideTheNewestRelease compares this version's server with the released one, in turns.
func TestSpeedBesideTheNewestRelease(t *testing.T) {
	const rounds, turn = 61, 100 * time.Millisecond
	released := releasedProgram(t, releasedCommit)
	ctx := speedContext(t)
	servers := []*contender{startContender(ctx, t, build(ctx, t)), startContender(ctx, t, released)}
	compare := func(name string, rate func(*contender) (float64, error)) {
		var ratios []float64
		for round := range rounds {
			var rates [2]float64
			for _, i := range []int{round % 2, 1 - round%2} {
				var err error
				if rates[i], err = rate(servers[i]); err != nil {
					t.Fatal(name, ": ", err)
				}
			}
			ratios = append(ratios, rates[0]/rates[1])
		}
		t.Logf("%-44s ratio %.2f (%.2f to %.2f)", name, median(ratios), slices.Min(ratios), slices.Max(ratios))
	}
	for _, w := range []struct{ Clients, InFlight, Writes int }{{1, 1, 0}, {8, 1, 0}, {8, 16, 0}, {1, 1, 1}, {8, 1, 1}} {
		compare(fmt.Sprintf("%+v", w), func(c *contender) (float64, error) {
			r, err := loadgen.Run(ctx, c.target, c.objects, loadgen.Work{Connections: w.Clients, InFlight: w.InFlight, Writes: w.Writes, RecordBytes: 300, Duration: turn})
			return r.PerSecond(), err
		})
	}
	for _, c := range servers {
		var err error
		if c.client, err = zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{c.target.Address}}); err != nil {
			t.Fatal(err)
		}
		defer c.client.Close()
	}
	repeat := func(op func(*contender) error) func(*contender) (float64, error) {
		return func(c *contender) (n float64, err error) {
			start := time.Now()
			for ; time.Since(start) < turn && err == nil; n++ {
				err = op(c)
			}
			return n / time.Since(start).Seconds(), err
		}
	}
	for _, size := range []int{4 << 10, 2 << 20} {
		blob := bytes.NewReader(make([]byte, size))
		compare(fmt.Sprint("uploads of ", size), repeat(func(c *contender) error { return c.upload(ctx, blob) }))
		compare(fmt.Sprint("downloads of ", size), repeat(func(c *contender) error { return c.download(ctx) }))
	}
}

func (c *contender) upload(ctx context.Context, blob *bytes.Reader) error {
	record := []byte("\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N.")
	_, err := storage.Transact(ctx, c.client, storage.Meta{}, func(tx *storage.Tx) (err error) {
		if c.blob, err = tx.Create(record); err != nil {
			return err
		}
		return tx.PutBlob(c.blob, record, blob, blob.Size())
	})
	return err
}

func (c *contender) download(ctx context.Context) error {
	return storage.View(ctx, c.client, func(tx *storage.Tx) error {
		r, err := tx.OpenBlob(c.blob)
		if err != nil {
			return err
		}
		_, err = io.Copy(io.Discard, r)
		return errors.Join(err, r.Close())
	})
}
