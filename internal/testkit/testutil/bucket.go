package testutil

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Bucket is an S3 bucket in memory, with the name "bucket" and the access key "testkey". It has no multipart
// uploads. Package archive/s3 is tested with real servers.
type Bucket struct{ objects sync.Map }

type bucketObject struct {
	data     []byte
	modified time.Time
}

// Object returns the contents of an object, and reports whether it exists.
func (b *Bucket) Object(key string) ([]byte, bool) {
	stored, _ := b.objects.Load(key)
	o, found := stored.(bucketObject)
	return o.data, found
}

// ServeHTTP answers the requests of a backup and a restore.
func (b *Bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	key := strings.TrimPrefix(r.URL.Path, "/bucket/")
	switch stored, found := b.objects.Load(key); {
	case !strings.Contains(r.Header.Get("Authorization"), "Credential=testkey/"):
		w.WriteHeader(http.StatusForbidden)
	case r.Method == http.MethodPut:
		data := make([]byte, r.ContentLength)
		if _, err := io.ReadFull(r.Body, data); err != nil {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		b.objects.Store(key, bucketObject{data, time.Now().UTC()})
	case r.Method == http.MethodDelete:
		b.objects.Delete(key)
		w.WriteHeader(http.StatusNoContent)
	case key == "":
		b.list(w, r.URL.Query().Get("prefix"))
	case found:
		o := stored.(bucketObject)
		w.Header().Set("Last-Modified", o.modified.Format(http.TimeFormat))
		w.Header().Set("Content-Length", strconv.Itoa(len(o.data)))
		_, _ = w.Write(o.data) // the client may be gone
	default:
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, "<Error><Code>NoSuchKey</Code></Error>")
	}
}

func (b *Bucket) list(w io.Writer, prefix string) {
	fmt.Fprint(w, "<ListBucketResult>")
	for key, stored := range b.objects.Range {
		if o := stored.(bucketObject); strings.HasPrefix(key.(string), prefix) {
			fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified></Contents>", key, len(o.data), o.modified.Format(time.RFC3339Nano))
		}
	}
	fmt.Fprint(w, "</ListBucketResult>")
}
