// Package archiveurl turns the location of an archive, as a configuration file or a command line
// gives it, into a store.
package archiveurl

import (
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/s3"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
)

// Options holds the settings of a store that are not part of its URL.
type Options struct {
	S3    s3.Config         // the URL supplies Bucket and Prefix
	Files *fileproc.Process // accesses a directory or a credentials file; may be nil
}

// Open returns the store at location: the path of a directory, or a file:// or s3:// URL. It
// validates the location but does not access it. Errors do not repeat a URL, which may contain a password.
func Open(location string, opts Options) (archive.Store, error) {
	switch scheme := Scheme(location); scheme {
	case "", "file":
		dir, err := Dir(location)
		if err != nil {
			return nil, err
		}
		store := archive.Dir(dir)
		opts.Files.Attach(store.(fileproc.Holder))
		return store, nil
	case "s3":
		store, err := openS3(location, opts.S3)
		if err == nil {
			opts.Files.Attach(store.(fileproc.Holder))
		}
		return store, err
	default:
		return nil, fmt.Errorf("unsupported archive URL scheme %q; use a directory, file:///PATH or s3://BUCKET/PREFIX", scheme)
	}
}

// Scheme returns the lower-case scheme of a location such as s3://bucket, or "" for a path.
func Scheme(location string) string {
	scheme, _, ok := strings.Cut(location, "://")
	if !ok || strings.Contains(scheme, "/") {
		return ""
	}
	return strings.ToLower(scheme)
}

// Dir returns the absolute path of the directory at location, or "" if it is another kind of store.
func Dir(location string) (string, error) {
	switch Scheme(location) {
	case "":
		if location == "" {
			return "", errors.New("the archive URL is empty")
		}
		for _, scheme := range []string{"file:", "s3:"} {
			if strings.HasPrefix(strings.ToLower(location), scheme) { // it would name a new directory
				return "", fmt.Errorf("malformed archive URL: %s must be followed by //", scheme)
			}
		}
		return filepath.Abs(location)
	case "file":
		u, err := url.Parse(location)
		if err != nil || u.User != nil || u.Host != "" && u.Host != "localhost" || u.Path == "" || strings.ContainsAny(location, "?#") {
			return "", errors.New("malformed archive URL: expected file:///PATH, with three slashes and an absolute path")
		}
		return filepath.Abs(filepath.FromSlash(u.Path))
	}
	return "", nil
}
