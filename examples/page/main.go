// Command page prints the title and the text of a Plone page. The site may be running.
//
//	go run ./examples/page var/Data.fs /Plone/about/hours
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 3 {
		log.Fatal("usage: page DATA.FS PATH")
	}
	if err := run(context.Background(), os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, file, path string) error {
	site, err := filestorage.Open(ctx, file, filestorage.Options{ReadOnly: true})
	if err != nil {
		return err
	}
	defer site.Close()
	return storage.View(ctx, site, func(tx *storage.Tx) error { return printPage(tx, path) })
}

func printPage(tx *storage.Tx, path string) error {
	value, _, err := zodb.Lookup(tx, 0, path)
	if err != nil {
		return err
	}
	ref, ok := value.(zodb.Ref)
	if !ok {
		return fmt.Errorf("there is no object at %s", path)
	}
	page, err := zodb.Load(tx, ref)
	if err != nil {
		return err
	}
	title, _ := zodb.Text(page.Attr("title"))
	fmt.Printf("%q\n", title)

	value, _, err = zodb.Lookup(tx, ref.OID, "text/_raw_holder/value") // rich text is another object
	if html, ok := zodb.Text(value); ok {
		fmt.Printf("%q\n", html)
	}
	return err
}
