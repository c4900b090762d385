package s3_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestOnlyNoSuchKeyIsAMissingObject(t *testing.T) {
	t.Parallel()
	errs := tryAll(t.Context(), open(t, mock(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNotFound)
		io.WriteString(w, `<?xml version="1.0" encoding="UTF-8"?>`+"\n<Error><Code>NoSuchKey</Code></Error>")
	})))
	if !errors.Is(errs["Get"], fs.ErrNotExist) || errs["Delete"] != nil {
		t.Errorf("Get = %v, Delete = %v; want a missing object and success", errs["Get"], errs["Delete"])
	}
	expectFailure(t, "List", errs["List"], "NoSuchKey")
	expectFailure(t, "Put", errs["Put"], "NoSuchKey")
}

func TestRepliesOfOtherServersAreFailures(t *testing.T) {
	t.Parallel()
	var group sync.WaitGroup // each request is retried for seconds
	for _, c := range []struct {
		status int
		body   string
		ops    string
	}{
		{404, "", "Put Get List Delete"},
		{404, "404 page not found", "Put Get List Delete"},
		{404, "<html><body>NoSuchKey</body></html>", "Put Get List Delete"},
		{404, "<Error><Code>NoSuchKey</Co", "Get Delete"},
		{200, "<html><body>Please log in</body></html>", "Put Get List Delete"},
		{200, "<ListAllMyBucketsResult/>", "List"},
		{200, "", "List"},
		{200, "Please log in", "Delete"},
	} {
		s := open(t, mock(t, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(c.status)
			io.WriteString(w, c.body)
		}))
		for op := range strings.FieldsSeq(c.ops) {
			group.Go(func() {
				expectFailure(t, fmt.Sprintf("%s with %d %q", op, c.status, c.body), try(t.Context(), s, op), fmt.Sprint(c.status))
			})
		}
	}
	group.Wait()
}

func TestArchivedWebPageIsDownloaded(t *testing.T) {
	t.Parallel()
	s := open(t, mock(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("ETag", `"0123456789abcdef0123456789abcdef"`)
		io.WriteString(w, "<html></html>")
	}))
	if err := try(t.Context(), s, "Get"); err != nil {
		t.Error(err)
	}
}

func TestInvalidExpiresHeaderIsIgnored(t *testing.T) {
	t.Parallel()
	s := open(t, mock(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Expires", "0")
		io.WriteString(w, "data")
	}))
	if got, err := get(t.Context(), s, "a"); err != nil || string(got) != "data" {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestDeleteMayBeConfirmedWith200(t *testing.T) {
	t.Parallel()
	for body, succeeds := range map[string]bool{"": true, "<DeleteResult/>": true, "<Error><Code>AccessDenied</Code></Error>": false} {
		s := open(t, mock(t, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, body) }))
		if err := try(t.Context(), s, "Delete"); (err == nil) != succeeds {
			t.Errorf("Delete with the reply %q = %v", body, err)
		}
	}
}

func TestOfflineObjectIsNotBlamedOnTheCredentials(t *testing.T) {
	t.Parallel()
	err := try(t.Context(), open(t, mock(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		io.WriteString(w, "<Error><Code>InvalidObjectState</Code></Error>")
	})), "Get")
	expectFailure(t, "Get", err, "offline storage class")
	if strings.Contains(fmt.Sprint(err), "credentials") {
		t.Error(err)
	}
}

func TestTruncatedRepliesAreNotTruncatedObjects(t *testing.T) {
	t.Parallel()
	for op, status := range map[string]int{"List": 200, "Get": 500} {
		s := open(t, mock(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "1000")
			w.WriteHeader(status)
			io.WriteString(w, "<ListBucketResult>")
		}))
		expectFailure(t, op, try(t.Context(), s, op), "connection was closed")
	}
}

func TestDownloadWithoutLengthIsConfirmed(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		data   string
		sent   int
		ranges bool
	}{{"", 0, true}, {"0123456789", 0, true}, {"0123456789", 4, true}, {"0123456789", 10, true}, {"0123456789", 4, false}} {
		s := open(t, mock(t, func(w http.ResponseWriter, r *http.Request) {
			switch {
			case !c.ranges || r.Header.Get("Range") == "":
				w.Header().Set("Transfer-Encoding", "identity") // the reply ends with its connection
				io.WriteString(w, c.data[:c.sent])
			case c.sent == len(c.data):
				w.WriteHeader(http.StatusRequestedRangeNotSatisfiable)
			default:
				http.ServeContent(w, r, "", time.Time{}, strings.NewReader(c.data))
			}
		}))
		if got, err := get(t.Context(), s, "a"); !c.ranges {
			expectFailure(t, "without ranges", err, "cannot resume")
		} else if err != nil || string(got) != c.data {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}

func TestParallelRequestsReuseTheirConnections(t *testing.T) {
	t.Parallel()
	const parallel = 48
	var (
		mu       sync.Mutex
		clients  = map[string]bool{}
		requests int
		all      = make(chan struct{}) // closed when all requests of a round have arrived
	)
	s := open(t, mock(t, func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		clients[r.RemoteAddr] = true
		round := all
		if requests++; requests%parallel == 0 {
			close(all)
			all = make(chan struct{})
		}
		mu.Unlock()
		select {
		case <-round:
		case <-t.Context().Done():
		}
		if r.Method == http.MethodGet {
			io.WriteString(w, "a")
		}
	}))
	for _, op := range []string{"Put", "Get", "Put"} {
		var group sync.WaitGroup
		for range parallel {
			group.Go(func() {
				if err := try(t.Context(), s, op); err != nil {
					t.Error(err)
				}
			})
		}
		group.Wait()
	}
	mu.Lock()
	defer mu.Unlock()
	// A busy machine may return a few connections to the pool too late.
	if requests != 3*parallel || len(clients) > parallel*3/2 {
		t.Errorf("%d operations made %d requests on %d connections", 3*parallel, requests, len(clients))
	}
}

// uploads is a server for multipart uploads, which is unavailable while down returns true.
type uploads struct {
	down                        func(*http.Request) bool
	started, completed, aborted atomic.Int32
}

func (u *uploads) serve(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	switch query := r.URL.Query(); {
	case u.down(r):
		w.WriteHeader(http.StatusBadGateway)
	case query.Has("uploads"):
		u.started.Add(1)
		io.WriteString(w, "<InitiateMultipartUploadResult><UploadId>id</UploadId></InitiateMultipartUploadResult>")
	case r.Method == http.MethodPost:
		u.completed.Add(1)
		io.WriteString(w, "<CompleteMultipartUploadResult><Bucket>bucket</Bucket></CompleteMultipartUploadResult>")
	case r.Method == http.MethodDelete && query.Get("uploadId") == "id":
		u.aborted.Add(1)
		w.WriteHeader(http.StatusNoContent)
	}
}

const twoParts = 16<<20 + 1

func TestMultipartUploadOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	var failures atomic.Int32
	u := &uploads{down: func(r *http.Request) bool { return r.URL.Query().Get("partNumber") == "2" && failures.Add(1) <= 5 }}
	err := open(t, mock(t, u.serve)).Put(t.Context(), "a", bytes.NewReader(make([]byte, twoParts)), twoParts)
	if err != nil || u.started.Load() != 1 || u.completed.Load() != 1 {
		t.Errorf("Put = %v after %d uploads", err, u.started.Load())
	}
}

func TestFailedUploadIsAbortedAfterTheOutage(t *testing.T) {
	t.Parallel()
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	var down atomic.Bool
	u := &uploads{down: func(r *http.Request) bool {
		if r.URL.Query().Get("partNumber") == "2" {
			down.Store(true)
			giveUp()
		}
		return down.Load()
	}}
	s := open(t, mock(t, u.serve))
	expectFailure(t, "Put", s.Put(ctx, "a", bytes.NewReader(make([]byte, twoParts)), twoParts), "canceled")
	down.Store(false)
	for range 2 {
		if err := try(t.Context(), s, "Put"); err != nil || u.aborted.Load() != 1 {
			t.Errorf("the next Put = %v, and the upload was aborted %d times", err, u.aborted.Load())
		}
	}
}
