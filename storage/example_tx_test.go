package storage_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

const page storage.OID = 1

// publish commits a revision of the page, with a blob.
func publish(s storage.Storage, user, title, body string) storage.TID {
	tid, err := storage.Transact(context.Background(), s, storage.Meta{User: []byte(user)}, func(tx *storage.Tx) error {
		return tx.PutBlob(page, []byte(title), strings.NewReader(body), int64(len(body)))
	})
	if err != nil {
		log.Fatal(err)
	}
	return tid
}

func ExampleTx_Stat() {
	s := memstorage.New("example")
	defer s.Close()
	tid := publish(s, "ann", "Title", "Hello, world")

	err := storage.View(context.Background(), s, func(tx *storage.Tx) error {
		info, err := tx.Stat(page)
		if err != nil {
			return err
		}
		fmt.Println(info.TID == tid, info.Size, info.BlobSize)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: true 5 12
}

func ExampleTx_History() {
	s := memstorage.New("example")
	defer s.Close()
	publish(s, "ann", "Draft", "")
	publish(s, "bob", "Final version", "")

	err := storage.View(context.Background(), s, func(tx *storage.Tx) error {
		for revision, err := range tx.History(page) {
			if err != nil {
				return err
			}
			fmt.Printf("%s wrote %d bytes\n", revision.User, revision.Size)
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// bob wrote 13 bytes
	// ann wrote 5 bytes
}

// This example serves a blob over HTTP, with ranges and conditional requests.
func ExampleTx_OpenBlob() {
	s := memstorage.New("example")
	defer s.Close()
	publish(s, "ann", "Title", "Hello, world")
	w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/page", nil)
	r.Header.Set("Range", "bytes=7-")

	err := storage.View(r.Context(), s, func(tx *storage.Tx) error {
		info, err := tx.Stat(page)
		if err != nil {
			return err
		}
		blob, err := tx.OpenBlob(page)
		if err != nil {
			return err
		}
		defer blob.Close()
		w.Header().Set("ETag", `"`+info.TID.String()+`"`)
		http.ServeContent(w, r, "page.txt", info.TID.Time(), blob)
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(w.Code, w.Body)
	// Output: 206 world
}

func ExampleRevert() {
	ctx := context.Background()
	s := memstorage.New("example")
	defer s.Close()
	publish(s, "ann", "Right", "")
	mistake := publish(s, "bob", "Wrong", "")

	if _, err := storage.Revert(ctx, s, storage.Meta{User: []byte("ann")}, mistake); err != nil {
		log.Fatal(err)
	}
	current, err := storage.Load(ctx, s, page)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", current.Data)
	// Output: Right
}
