package kv_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/memstorage"
)

func Example() {
	ctx, db := context.Background(), memstorage.New("album") // or a mirror
	defer db.Close()

	_, err := raidstorage.Transact(ctx, db, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		photos, err := kv.Open(tx, "photos")
		if err != nil {
			return err
		}
		return errors.Join(
			photos.Put("2027/pier", []byte("At low tide")),
			photos.Put("2027/harbor", []byte("Boats at dawn")),
			photos.Put("2026/garden", []byte("First snow")),
		)
	})
	if err != nil {
		log.Fatal(err)
	}

	err = raidstorage.View(ctx, db, func(tx *raidstorage.Tx) error {
		photos, err := kv.Open(tx, "photos")
		if err != nil {
			return err
		}
		for item, err := range photos.Range("2027/", "2027/\xff") {
			if err != nil {
				return err
			}
			fmt.Printf("%s: %s\n", item.Key, item.Value)
		}
		_, err = photos.Get("2025/beach")
		return err
	})
	fmt.Println("missing:", errors.Is(err, raidstorage.ErrNotFound))
	// Output:
	// 2027/harbor: Boats at dawn
	// 2027/pier: At low tide
	// missing: true
}

// photos adapts a function on the bucket "photos" to View, ViewAt and Transact.
func photos(fn func(*kv.Bucket) error) func(*raidstorage.Tx) error {
	return func(tx *raidstorage.Tx) error {
		b, err := kv.Open(tx, "photos")
		if err != nil {
			return err
		}
		return fn(b)
	}
}

// change commits one transaction.
func change(db raidstorage.Storage, user string, fn func(*kv.Bucket) error) raidstorage.TID {
	tid, err := raidstorage.Transact(context.Background(), db, raidstorage.Meta{User: []byte(user)}, photos(fn))
	if err != nil {
		log.Fatal(err)
	}
	return tid
}

func ExampleBucket_PutBlob() {
	db := memstorage.New("album")
	defer db.Close()
	image := strings.NewReader("the pixels\n") // or an *os.File
	change(db, "ann", func(b *kv.Bucket) error { return b.PutBlob("harbor", []byte("Boats"), image, image.Size()) })
	change(db, "bob", func(b *kv.Bucket) error { return b.Put("harbor", []byte("Boats at dawn")) }) // keeps the blob

	err := raidstorage.View(context.Background(), db, photos(func(b *kv.Bucket) error {
		blob, err := b.OpenBlob("harbor")
		if err != nil {
			return err
		}
		defer blob.Close()
		_, err = io.Copy(os.Stdout, blob)
		return err
	}))
	if err != nil {
		log.Fatal(err)
	}
	// Output: the pixels
}

func ExampleBucket_History() {
	ctx, db := context.Background(), memstorage.New("album")
	defer db.Close()
	change(db, "ann", func(b *kv.Bucket) error { return b.Put("harbor", []byte("Boats")) })
	change(db, "bob", func(b *kv.Bucket) error { return b.Put("harbor", []byte("Boats at dawn")) })

	show := func(revision raidstorage.TxnInfo) error {
		return raidstorage.ViewAt(ctx, db, revision.TID, photos(func(then *kv.Bucket) error {
			caption, err := then.Get("harbor")
			fmt.Printf("%s wrote %q\n", revision.User, caption)
			return err
		}))
	}
	err := raidstorage.View(ctx, db, photos(func(b *kv.Bucket) error {
		for revision, err := range b.History("harbor") {
			if err == nil {
				err = show(revision)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}))
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// bob wrote "Boats at dawn"
	// ann wrote "Boats"
}

func ExampleChanges() {
	ctx, db := context.Background(), memstorage.New("album")
	defer db.Close()
	change(db, "ann", func(b *kv.Bucket) error { return errors.Join(b.Put("harbor", nil), b.Put("pier", nil)) })
	change(db, "bob", func(b *kv.Bucket) error { return b.Put("harbor", []byte("Boats at dawn")) })
	last := change(db, "eve", func(b *kv.Bucket) error { return b.Delete("pier") })

	for transaction, err := range raidstorage.Follow(ctx, db, 0) {
		if err != nil {
			log.Fatal(err)
		}
		keys, err := kv.Changes(ctx, db, "photos", transaction)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s %v\n", transaction.User, keys)
		if transaction.TID == last { // otherwise the feed waits for more
			break
		}
	}
	// Output:
	// ann [harbor pier]
	// bob [harbor]
	// eve [pier]
}
