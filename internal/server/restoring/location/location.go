// Package location interprets the SOURCE and DEST arguments of commands, each of which names a
// FileStorage, a storage on a ZEO server or an archive.
package location

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"strings"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/archive/s3"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// Kind is the kind of place that holds a database.
type Kind int

// The kinds of locations.
const (
	File Kind = iota
	Server
	Archive
	// Saved is the whole history that a file such as Data.fs.tr0 has ended. It is read-only, and its BlobDir
	// is that of Data.fs. [Parse] never returns it.
	Saved
)

// Options holds the flags that qualify a location. Each applies to one kind, and the others ignore
// it.
type Options struct {
	BlobDir string     // of a file
	Storage string     // of a server whose URI names none; the default is "1"
	TLS     config.TLS // for a server; the zero value means no encryption
	KeyFile string     // of an encrypted archive
	S3      s3.Config  // of an archive, in addition to the parameters of its URL
	Run     string     // of an archive, if several could be meant
	// BaseBefore is no flag. It is the [archive.Target.BaseBefore] of an archive.
	BaseBefore storage.TID
}

// Location is a parsed argument.
type Location struct {
	Kind Kind
	// Target is the path of a file, the address of a server, or the directory or URL of an archive.
	Target string
	Options
	// StoreFailures, if set, counts the failed requests to the store of an archive that are worth
	// repeating.
	StoreFailures *atomic.Int64
	// TempDir holds the large transactions of an archive and the blobs of a server in transit. The
	// default is [os.TempDir].
	TempDir string
	// Files, if set, accesses the directory of an archive.
	Files *fileproc.Process
	// SecretFile, if set, is that of a cluster that requires client certificates. It is used if TLS is zero.
	SecretFile string
	// Python2 makes the first commit to an empty server create a Python 2 database.
	Python2 bool
	// Python3 connects as Python 3 to a server that admits both versions.
	Python3 bool
	// Replica means that other clients may read a server while transactions are copied to it.
	Replica bool
	// ReloadsLarge is the [opening.Client.ReloadsLarge] of a server.
	ReloadsLarge bool

	check *Check // see OpenSource
}

// Parse interprets text, which has one of these forms:
//
//	file     the path of a regular file, or of nothing yet
//	server   HOST:PORT, a local PORT, the path of a socket, or a URI such as
//	         zeo://HOST:PORT?storage=NAME or zeo:///PATH
//	archive  the path of a directory, a path that ends with a slash, file:///PATH or s3://BUCKET/PREFIX
//
// An existing path takes precedence over an address. Errors do not repeat a URL, which may contain
// a password.
func Parse(text string, opts Options) (Location, error) {
	l := Location{Target: text, Options: opts}
	scheme := archiveurl.Scheme(text)
	switch {
	case text == "":
		return l, errors.New("the location is empty")
	case scheme == "":
		return l.parsePath()
	case scheme == "s3":
		l.Kind = Archive
		return l, nil
	case scheme == "file":
		dir, err := archiveurl.Dir(text)
		l.Kind, l.Target = Archive, dir
		if info, statErr := os.Stat(dir); statErr == nil && info.Mode().IsRegular() {
			l.Kind = File
		}
		return l, err
	case scheme == "zeo":
		return l.parseURI()
	}
	return l, fmt.Errorf("unknown URL scheme %q: expected a path, HOST:PORT, zeo://, file:// or s3://", scheme)
}

func (l Location) parsePath() (Location, error) {
	info, err := os.Stat(l.Target)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if strings.HasSuffix(l.Target, "/") {
			l.Kind = Archive
		} else if address, ok := tcpAddress(l.Target); ok {
			l.Kind, l.Target = Server, address
		}
	case err != nil:
		return l, err
	case info.IsDir():
		l.Kind = Archive
	case info.Mode()&fs.ModeSocket != 0:
		l.Kind = Server
		if !strings.Contains(l.Target, "/") { // a client recognizes a socket by the slash
			l.Target = "./" + l.Target
		}
	case !info.Mode().IsRegular(): // opening a named pipe would block
		return l, fmt.Errorf("%s is not a regular file, a directory or a socket", l.Target)
	}
	return l, nil
}

// parseURI parses the zeo:// form of zodburi.
func (l Location) parseURI() (Location, error) {
	errSyntax := errors.New("invalid ZEO URI: expected zeo://HOST:PORT or zeo:///PATH, optionally with ?storage=NAME")
	u, err := url.Parse(l.Target)
	if err != nil || u.User != nil || u.Fragment != "" {
		return l, errSyntax
	}
	query, err := url.ParseQuery(u.RawQuery)
	l.Kind, l.Storage = Server, cmp.Or(query.Get("storage"), l.Storage)
	delete(query, "storage")
	address, isTCP := tcpAddress(u.Host)
	switch {
	case err != nil || len(query) > 0:
		return l, errSyntax
	case isTCP && strings.Trim(u.Path, "/") == "":
		l.Target = address
	case u.Host == "" && u.Path != "":
		l.Target = u.Path
	default:
		return l, errSyntax
	}
	return l, nil
}

// tcpAddress parses an address with a port. The host defaults to loopback.
func tcpAddress(text string) (string, bool) {
	a, err := config.ParseAddress(text)
	if err != nil || a.Path != "" || a.Port == 0 {
		return "", false
	}
	return net.JoinHostPort(cmp.Or(a.Host, "127.0.0.1"), fmt.Sprint(a.Port)), true
}

// String returns the location for messages, without the credentials or parameters of a URL.
func (l Location) String() string {
	switch {
	case l.Kind == Server && l.Storage != "":
		return l.Target + " (storage " + l.Storage + ")"
	case l.Kind == Archive && archiveurl.Scheme(l.Target) == "s3":
		rest := l.Target[max(len("s3://"), strings.LastIndex(l.Target, "@")+1):]
		rest, _, _ = strings.Cut(rest, "?")
		return "s3://" + rest
	}
	return l.Target
}

// Open opens an existing file or connects to a server. Unless write is set, it takes no lock and
// changes nothing, so a server may have the file open. The storage then shows the file as it was
// when it was opened, including any damage; a copy uses [Location.OpenSource].
func (l Location) Open(ctx context.Context, write bool) (storage.Storage, error) {
	switch l.Kind {
	case File:
		s, err := l.openFile(ctx, write)
		if err != nil {
			return nil, explainBackupFile(l.Target, err)
		}
		return s, nil
	case Saved:
		if write {
			return nil, &storage.ReadOnlyError{Storage: l.Target}
		}
		return l.openSaved(ctx)
	case Server:
		return l.connect(ctx, write)
	}
	return nil, fmt.Errorf("%v is an archive or a directory: expected a Data.fs file or a ZEO server", l)
}

func (l Location) openFile(ctx context.Context, write bool) (*filestorage.Storage, error) {
	if write {
		return filestorage.Open(ctx, l.Target, filestorage.Options{MustExist: true, BlobDir: l.BlobDir})
	}
	return l.check.openFile(ctx, l.Target, l.BlobDir)
}

func (l Location) connect(ctx context.Context, write bool) (_ storage.Storage, err error) {
	opts := zeoclient.Options{Addresses: []string{l.Target}, Storage: l.Storage, ReadOnly: !write, Label: "zeoraid", TempDir: l.TempDir}
	if l.TLS != (config.TLS{}) {
		if l.TLS.Certificate == "" {
			return nil, errors.New("-ssl-certificate is missing: servers that use TLS require a client certificate")
		}
		if opts.TLS, err = l.TLS.ClientConfig(); err != nil {
			return nil, fmt.Errorf("load TLS configuration: %w", err)
		}
	} else if l.SecretFile != "" {
		if opts.TLS, err = derivedTLS(l.SecretFile); err != nil {
			const hint = "run the command as a user who can read the secret-file, or add -ssl-certificate and -ssl-authenticate"
			return nil, Refuse(hint, "the server requires a client certificate: %w", err)
		}
	}
	as := opening.Client{Python: opening.AnyPython, Replica: l.Replica, ReloadsLarge: l.ReloadsLarge}
	if l.Python2 {
		as.Python = opening.Python2
	} else if l.Python3 {
		as.Python = opening.PreferPython3
	}
	*opening.Args(&opts) = as
	s, err := zeoclient.Open(ctx, opts)
	if err != nil {
		return nil, err
	}
	return s, nil
}
