//go:build interop && linux

package systemtests

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/rpc"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// guestTimeout bounds each request, by the guest's clock.
const guestTimeout = 5 * time.Minute

func TestMain(m *testing.M) {
	if port := os.Getenv("RAIDSTORAGE_AGENT"); port == "" {
		m.Run()
	} else if err := serveAgent(port); err != nil {
		log.Fatal(err)
	}
}

// serveAgent announces itself on a serial port with one byte, and then serves requests.
func serveAgent(path string) error {
	if err := rpc.Register(Agent{}); err != nil {
		return err
	}
	port, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer port.Close()
	if _, err := port.Write([]byte{0}); err != nil {
		return err
	}
	rpc.ServeConn(port)
	return nil
}

// Agent has the methods that the test calls in the guest.
type Agent struct{}

// Run runs a script as root, in root's home directory.
func (Agent) Run(script string, output *string) error {
	ctx, cancel := context.WithTimeout(context.Background(), guestTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", script)
	cmd.Dir, cmd.WaitDelay = "/root", 10*time.Second
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin", "HOME=/root", "DEBIAN_FRONTEND=noninteractive"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	*output = string(out)
	return nil
}

// Await repeats a script until it succeeds.
func (a Agent) Await(script string, output *string) error {
	return testutil.Retry(context.Background(), guestTimeout, 3*time.Second, func() error { return a.Run(script, output) })
}

// Document is a blob whose contents follow from its name and size.
type Document struct {
	Mirror, Name string
	Size         int64
	OID          storage.OID
	TID          storage.TID
}

func (d Document) contents() []byte {
	var seed [32]byte
	copy(seed[:], d.Mirror+d.Name)
	data := make([]byte, d.Size)
	rand.NewChaCha8(seed).Read(data)
	return data
}

const blobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."

// Commit stores a document, which is new unless it has a TID, and returns it with its ids.
func (Agent) Commit(d Document, stored *Document) error {
	record := []byte(blobRecord)
	*stored = d
	return withClient(d.Mirror, func(ctx context.Context, s storage.Storage) (err error) {
		stored.TID, err = storage.Transact(ctx, s, storage.Meta{}, func(tx *storage.Tx) (err error) {
			if d.TID == 0 {
				if stored.OID, err = tx.Create(record); err != nil {
					return err
				}
			}
			return tx.PutBlob(stored.OID, record, bytes.NewReader(d.contents()), d.Size)
		})
		return err
	})
}

// Interruption is a new revision of a document, and a script that runs after its vote.
type Interruption struct {
	Document Document
	Script   string
}

// Interrupt votes and runs the script. It never finishes the transaction.
func (a Agent) Interrupt(i Interruption, output *string) error {
	d := i.Document
	return withClient(d.Mirror, func(ctx context.Context, s storage.Storage) error {
		txn, err := s.Begin(ctx, storage.Meta{})
		if err != nil {
			return err
		}
		defer txn.Abort(ctx)
		if err := storage.StoreBlob(ctx, txn, d.OID, d.TID, []byte(blobRecord), bytes.NewReader(d.contents())); err != nil {
			return err
		}
		if _, err := txn.Vote(ctx); err != nil {
			return err
		}
		return a.Run(i.Script, output)
	})
}

// Compare reports whether the server has the right contents for a document.
func (Agent) Compare(d Document, equal *bool) error {
	return withClient(d.Mirror, func(ctx context.Context, s storage.Storage) error {
		return storage.View(ctx, s, func(tx *storage.Tx) error {
			blob, err := tx.OpenBlob(d.OID)
			if err != nil {
				return err
			}
			defer blob.Close()
			data, err := io.ReadAll(blob)
			*equal = bytes.Equal(data, d.contents())
			return err
		})
	})
}

func withClient(mirror string, use func(context.Context, storage.Storage) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{"127.0.0.1:8100"}, Storage: mirror})
	if err != nil {
		return err
	}
	defer client.Close()
	return use(ctx, client)
}
