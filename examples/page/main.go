// Command page prints the title and the text of a Plone page. The site may be running.
//
//	go run ./examples/page var/Data.fs /Plone/about/hours
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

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
	return storage.View(ctx, site, func(tx *storage.Tx) error {
		oid, err := find(tx, path)
		if err != nil {
			return err
		}
		return printPage(tx, oid)
	})
}

func find(tx *storage.Tx, path string) (oid storage.OID, _ error) {
	for name := range strings.FieldsFuncSeq("Application/"+path, func(r rune) bool { return r == '/' }) {
		value, err := child(tx, oid, name)
		ref, ok := value.(zodb.Ref)
		if !ok || ref.Database != "" {
			return 0, cmp.Or(err, fmt.Errorf("%s: this database has no object %q", path, name))
		}
		oid = ref.OID
	}
	return oid, nil
}

func child(tx *storage.Tx, parent storage.OID, name string) (any, error) {
	o, err := zodb.Get(tx, parent)
	if err != nil {
		return nil, err
	}
	if items, ok := o.Attr("data").(*zodb.Dict); ok { // a PersistentMapping, such as the root
		value, _ := items.Get(name)
		return value, nil
	}
	if ref, ok := o.Attr("_tree").(zodb.Ref); ok { // a Plone folder
		tree, err := zodb.OpenTree(tx, ref.OID)
		if err != nil {
			return nil, err
		}
		value, _, err := tree.Get(name)
		return value, err
	}
	return o.Attr(name), nil
}

func printPage(tx *storage.Tx, oid storage.OID) error {
	page, err := zodb.Get(tx, oid)
	if err != nil {
		return err
	}
	title, _ := page.Attr("title").(string)
	fmt.Printf("%q\n", title)

	text, ok := page.Attr("text").(*zodb.Instance) // a RichTextValue, whose HTML is another object
	if !ok {
		return nil
	}
	ref, ok := text.Attr("_raw_holder").(zodb.Ref)
	if !ok {
		return errors.New("the text is not a RichTextValue")
	}
	holder, err := zodb.Get(tx, ref.OID)
	if err != nil {
		return err
	}
	fmt.Printf("%q\n", holder.Attr("value"))
	return nil
}
