package main

import (
	"cmp"
	"errors"
	"flag"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// locationHelp describes the forms of a SOURCE or DEST argument.
const locationHelp = "  a file        the path of a Data.fs, which may be in use while it is read\n" +
	"  a ZEO server  HOST:PORT, the path of a socket, or zeo://HOST:PORT?storage=NAME\n" +
	"  an archive    a directory or s3://BUCKET/PREFIX\n"

// locationFlags registers the flags that qualify a SOURCE argument; see [location.Parse].
func locationFlags(set *flag.FlagSet) *location.Options {
	o := new(location.Options)
	set.StringVar(&o.BlobDir, "blob-dir", "", "`DIR` with the blobs of a Data.fs")
	set.StringVar(&o.Storage, "storage", "", "`NAME` of the storage on a ZEO server (default 1)")
	if set.Lookup("ssl-key") == nil { // or the command shares them with the admin API
		sslFlags(set, &o.TLS)
	}
	archiveSourceFlags(set, o)
	return o
}

// sslFlags registers the flags for a server that uses TLS.
func sslFlags(set *flag.FlagSet, t *config.TLS) {
	set.StringVar(&t.Certificate, "ssl-certificate", "", "PEM `FILE` with the client certificate, for a server that uses <ssl>")
	set.StringVar(&t.Key, "ssl-key", "", "PEM `FILE` with the private key, if the certificate file does not contain it")
	set.StringVar(&t.Authenticate, "ssl-authenticate", "", "PEM `FILE` with the CA of the server's certificate; by default the system's CAs")
}

// archiveSourceFlags registers the flags for reading an archive.
func archiveSourceFlags(set *flag.FlagSet, o *location.Options) {
	set.StringVar(&o.KeyFile, "key-file", "", "`FILE` with the key of an encrypted archive")
	set.StringVar(&o.Run, "run", "", "read the history that leads to `RUN`, if an archive holds several")
}

// timeFlag returns a flag function that stores a past moment as a tid.
func (e env) timeFlag(into *storage.TID) func(string) error {
	return func(text string) (err error) {
		*into, err = pointintime.ParsePast(text, e.now())
		return err
	}
}

// momentFlag is like timeFlag, for a moment that the source must reach.
func (e env) momentFlag(into *location.Moment) func(string) error {
	return func(text string) error {
		err := e.timeFlag(&into.TID)(text)
		into.Named = namesTID(text, into.TID)
		return err
	}
}

// namesTID reports whether text, which was parsed as tid, gives that tid and not only a time.
func namesTID(text string, tid storage.TID) bool {
	return strings.Contains(strings.ToLower(text), strings.TrimLeft(tid.String(), "0"))
}

// describeTID returns tid with its local time.
func describeTID(tid storage.TID) string { return pointintime.Describe(tid, time.Local) }

// sourceHint returns advice for the operator about an error of a SOURCE or DEST, or "". locations are
// the arguments of the command.
func sourceHint(err error, locations ...location.Location) string {
	refusal, refused := errors.AsType[*location.Refusal](err)
	hasOwnHint := refused && refusal.Hint != ""
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); ok && !hasOwnHint {
		if info, err := os.Stat(corrupt.Storage); err == nil && info.Mode().IsRegular() {
			return resyncHint + "; to list the damage, run: " + cmdline.Build("fs", "check", cmdline.Path(corrupt.Storage)) +
				"; to copy what is readable, run: " + cmdline.Salvage("recover", corrupt.Storage)
		}
		return `"zeoraid fs check" lists the damage in a file, and "zeoraid fs recover" copies what is readable`
	}
	var t cmdline.Target
	if archives := slices.DeleteFunc(locations, func(l location.Location) bool { return l.Kind != location.Archive }); len(archives) == 1 {
		t.Archive = cmdline.ArchiveArgs(archives[0].Target, archives[0].KeyFile)
	}
	return t.Complete(cmp.Or(location.Hint(err), hintFor(err)))
}
