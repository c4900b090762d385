package raidstorage_test

import (
	"bytes"
	"context"
	"encoding/json"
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

// In a database of its own, a program finds its objects through an object with a fixed oid, and packs
// without garbage collection.
func Example_ownDatabase() {
	ctx := context.Background()
	db := memstorage.New("notes")

	const directory raidstorage.OID = 0 // Create never returns this oid
	names := func(tx *raidstorage.Tx) (map[string]raidstorage.OID, error) {
		oids := make(map[string]raidstorage.OID)
		data, err := tx.Get(directory)
		if _, missing := errors.AsType[*raidstorage.NotFoundError](err); missing {
			return oids, nil
		} else if err != nil {
			return nil, err
		}
		return oids, json.Unmarshal(data, &oids)
	}

	tid, err := raidstorage.Transact(ctx, db, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		oids, err := names(tx)
		if err != nil {
			return err
		}
		if oids["shopping"], err = tx.Create([]byte("tea and rice")); err != nil {
			return err
		}
		data, err := json.Marshal(oids)
		if err != nil {
			return err
		}
		return tx.Put(directory, data)
	})
	if err != nil {
		log.Fatal(err)
	}

	// Without GC, a pack removes only old revisions and deleted objects.
	if err := db.Pack(ctx, raidstorage.PackOptions{Through: tid}); err != nil {
		log.Fatal(err)
	}

	err = raidstorage.View(ctx, db, func(tx *raidstorage.Tx) error {
		oids, err := names(tx)
		if err != nil {
			return err
		}
		note, err := tx.Get(oids["shopping"])
		fmt.Printf("%s\n", note)
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: tea and rice
}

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
// site's pack removes an object that the program has only created.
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
		created, err = tx.Create([]byte("nothing refers to this"))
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
