package raidstorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func save(ctx context.Context, site raidstorage.Storage, oid raidstorage.OID, state []byte) error {
	_, err := raidstorage.Transact(ctx, site, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		record, err := tx.Get(oid) // Python's pickle, which stays as it is
		if err != nil {
			return err
		}
		return tx.PutBlob(oid, record, bytes.NewReader(state), int64(len(state)))
	})
	return err
}

// In the database of a ZODB site, a program keeps its data in a blob that the site refers to. The
// site's pack removes a pickle that the program has only created, and Python's server any other record too.
func Example_siteDatabase() {
	ctx := context.Background()
	site := memstorage.New("site")

	// This stands in for Python, which has committed root["indexer"] = ZODB.blob.Blob().
	const indexer raidstorage.OID = 1 // the blob's _p_oid
	_, err := raidstorage.Transact(ctx, site, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return errors.Join(
			tx.Put(0, []byte(storagetest.Pickled("root", indexer))),
			tx.PutBlob(indexer, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader(""), 0))
	})
	if err != nil {
		log.Fatal(err)
	}

	if err := save(ctx, site, indexer, []byte("42 pages indexed\n")); err != nil {
		log.Fatal(err)
	}
	var created raidstorage.OID
	tid, err := raidstorage.Transact(ctx, site, raidstorage.Meta{}, func(tx *raidstorage.Tx) (err error) {
		created, err = tx.Create([]byte(storagetest.Pickled("nothing refers to this")))
		return err
	})
	if err != nil {
		log.Fatal(err)
	}

	if err := site.Pack(ctx, raidstorage.PackOptions{Through: tid, GC: true}); err != nil {
		log.Fatal(err)
	}

	err = raidstorage.View(ctx, site, func(tx *raidstorage.Tx) error {
		_, err := tx.Get(created)
		fmt.Println(err)
		state, err := tx.OpenBlob(indexer)
		if err != nil {
			return err
		}
		defer state.Close()
		_, err = io.Copy(os.Stdout, state)
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// object 0000000000000002 does not exist
	// 42 pages indexed
}
