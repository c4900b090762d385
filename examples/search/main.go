// Search keeps a full-text index of a live Plone site, without Python.
//
//	search -server localhost:8100 -site Plone    keeps index.json current until it is interrupted
//	search opening hours                         prints the pages that contain all these words
//
// The index ignores permissions, so it includes private pages. It omits mounted databases.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

func main() {
	server := flag.String("server", "", "follow the ZEO server at `ADDRESS`")
	name := flag.String("storage", "1", "`NAME` of the storage")
	site := flag.String("site", "Plone", "`ID` of the Plone site")
	file := flag.String("index", "index.json", "`FILE` that holds the index")
	flag.Parse()
	var err error
	switch searching := flag.NArg() > 0; {
	case searching == (*server != ""):
		err = errors.New("give either -server ADDRESS, or the words to search for")
	case slices.ContainsFunc(flag.Args(), func(word string) bool { return strings.HasPrefix(word, "-") }):
		err = errors.New("flags must come before the words")
	case searching:
		err = search(*file, flag.Args())
	default:
		err = serve(zeoclient.Options{Addresses: []string{*server}, Storage: *name, ReadOnly: true}, *site, *file)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func search(file string, words []string) error {
	x, err := loadIndex(file)
	if err != nil {
		return err
	}
	for _, path := range x.search(words) {
		fmt.Printf("%q %q\n", path, x.Pages[path].Title) // editors can enter terminal escapes
	}
	return nil
}

func serve(opts zeoclient.Options, site, file string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	db, err := zeoclient.Open(ctx, opts)
	if err != nil {
		return err
	}
	defer db.Close()
	return keepCurrent(ctx, db, site, file)
}

// keepCurrent maintains the index in file until ctx is done.
func keepCurrent(ctx context.Context, db storage.Storage, site, file string) error {
	for stale := false; ; {
		// After an error, the index in memory may hold half of a transaction.
		x, err := loadIndex(file)
		if stale || errors.Is(err, fs.ErrNotExist) {
			if x, err = buildIndex(ctx, db, site); err == nil {
				err = x.save(file)
			}
		}
		if err != nil {
			return err
		}
		if x.Pages["/"+site] == nil {
			return fmt.Errorf("%s is not an index of the site %q", file, site)
		}
		log.Printf("%d pages as of transaction %v", len(x.Pages), x.TID)
		err = follow(ctx, db, x, file)
		if ctx.Err() != nil {
			return nil
		}
		// A pack has removed changes that the index lacks, or a restore has undone changes that it has.
		if _, stale = errors.AsType[*storage.InvalidError](err); stale {
			log.Printf("rebuilding the index: %v", err)
			continue
		}
		log.Printf("retrying: %v", err)
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return nil
		}
	}
}

// follow applies each commit to x. It saves x whenever it has caught up, or else every few seconds.
func follow(ctx context.Context, db storage.Storage, x *index, file string) error {
	saved := time.Now()
	for txn, err := range storage.Follow(ctx, db, x.TID) {
		if err != nil {
			return err
		}
		if err := x.apply(ctx, db, txn); err != nil {
			return err
		}
		last, err := db.LastTID(ctx)
		if err == nil && (last == x.TID || time.Since(saved) > 5*time.Second) {
			err = x.save(file)
			saved = time.Now()
		}
		if err != nil {
			return err
		}
	}
	return nil
}
