package s3_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/s3"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const roundTrip = 20 * time.Millisecond

// bucket is a hosted store in memory and in simulated time.
type bucket struct {
	mu      sync.Mutex // guards the fields below, and is held during the hooks
	objects map[string]object
	parts   map[string][]byte // of multipart uploads
	// intercept reports whether it has answered the request.
	intercept func(http.ResponseWriter, *http.Request) bool
	// loses reports whether the reply to a request that has taken effect is lost.
	loses func(*http.Request) bool
	// writeOnce is the status that refuses to replace or delete an object, or 0.
	writeOnce int
}

type object struct {
	data []byte
	at   time.Time
}

// withBucket runs a subtest with an empty bucket.
func withBucket(t *testing.T, name string, test func(*testing.T, *bucket)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			test(t, &bucket{objects: map[string]object{}, parts: map[string][]byte{}})
		})
	})
}

// pass lets simulated time pass.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (b *bucket) open(t *testing.T) archive.Store {
	s, err := s3.NewWithTransport(configFor("http://127.0.0.1:1"), b)
	testutil.Must(t, err)
	return s
}

func (b *bucket) with(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

func refuse(w http.ResponseWriter, status int, code string) bool {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
	return true
}

func (b *bucket) RoundTrip(r *http.Request) (*http.Response, error) {
	body := make([]byte, r.ContentLength)
	if _, err := io.ReadFull(r.Body, body); err != nil {
		return nil, err
	}
	if err := backoff.Sleep(r.Context(), roundTrip); err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	w := httptest.NewRecorder()
	if b.intercept == nil || !b.intercept(w, r) {
		b.serve(w, r, body)
		if b.loses != nil && b.loses(r) {
			return nil, errors.New("connection reset")
		}
	}
	reply := w.Result()
	reply.ContentLength = int64(w.Body.Len())
	return reply, nil
}

func (b *bucket) serve(w http.ResponseWriter, r *http.Request, body []byte) {
	key, query := strings.TrimPrefix(r.URL.Path, "/bucket/"), r.URL.Query()
	o, exists := b.objects[key]
	switch {
	case query.Has("list-type"):
		io.WriteString(w, "<ListBucketResult>")
		for key, o := range b.objects {
			if strings.HasPrefix(key, query.Get("prefix")) {
				fmt.Fprintf(w, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified></Contents>", key, len(o.data), o.at.Format(time.RFC3339Nano))
			}
		}
		io.WriteString(w, "</ListBucketResult>")
	case r.Method == http.MethodGet && !exists:
		refuse(w, http.StatusNotFound, "NoSuchKey")
	case r.Method == http.MethodGet:
		w.Header().Set("Last-Modified", o.at.UTC().Format(http.TimeFormat))
		w.Write(o.data)
	case exists && b.writeOnce != 0:
		refuse(w, b.writeOnce, "Locked")
	case r.Method == http.MethodDelete:
		delete(b.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case query.Has("uploads"):
		io.WriteString(w, "<InitiateMultipartUploadResult><UploadId>id</UploadId></InitiateMultipartUploadResult>")
	case query.Has("partNumber"):
		b.parts[key] = append(b.parts[key], body...)
	case r.Method == http.MethodPost:
		b.objects[key] = object{b.parts[key], time.Now()}
		io.WriteString(w, "<CompleteMultipartUploadResult><Bucket>bucket</Bucket></CompleteMultipartUploadResult>")
	default:
		b.objects[key] = object{body, time.Now()}
	}
}
