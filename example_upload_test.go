package raidstorage_test

import (
	"context"
	"fmt"
	"log"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// This example stores a stream that can be read only once, such as the body of a request.
func ExampleSpool() {
	ctx := context.Background()
	s := memstorage.New("example")
	defer s.Close()
	body := strings.NewReader("a photo")

	upload, err := raidstorage.Spool(ctx, s, body)
	if err != nil {
		log.Fatal(err)
	}
	defer upload.Close()
	_, err = raidstorage.Transact(ctx, s, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return tx.PutBlob(1, []byte("harbor.jpg"), upload, upload.Size())
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("stored", upload.Size(), "bytes")
	// Output: stored 7 bytes
}
