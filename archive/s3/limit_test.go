package s3_test

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/s3"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// quota allows a number of requests in each period.
type quota struct {
	requests   int
	period     time.Duration
	status     int
	retryAfter bool

	end           time.Time // of the current period
	used, refused int
}

func (q *quota) intercept(w http.ResponseWriter, _ *http.Request) bool {
	if now := time.Now(); !now.Before(q.end) {
		q.end, q.used = now.Truncate(q.period).Add(q.period), 0
	}
	if q.used++; q.used <= q.requests {
		return false
	}
	if q.refused++; q.retryAfter {
		w.Header().Set("Retry-After", fmt.Sprint(int(time.Until(q.end).Seconds())+1))
	}
	return refuse(w, q.status, "SlowDown")
}

// useObject makes one request of each kind, for a caller that has a deadline of its own.
func useObject(ctx context.Context, s archive.Store, dir string) error {
	ctx, cancel := deadline.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	key := dir + "a"
	putErr := s.Put(ctx, key, strings.NewReader(key), int64(len(key)))
	data, getErr := get(ctx, s, key)
	keys, listErr := list(ctx, s, dir)
	if err := cmp.Or(putErr, getErr, listErr); err != nil || string(data) != key || len(keys) != 1 {
		return fmt.Errorf("%s: got %q and the listing %v: %v", key, data, keys, err)
	}
	return s.Delete(ctx, key)
}

func TestRefusedMultipartUploadIsSentAgainAfterThePause(t *testing.T) {
	t.Parallel()
	withBucket(t, "Retry-After is a date", func(t *testing.T, b *bucket) {
		resume := map[string]time.Time{}
		b.intercept = func(w http.ResponseWriter, r *http.Request) bool {
			if at, refused := resume[r.URL.RawQuery]; refused {
				if time.Now().Before(at) {
					t.Errorf("%v was repeated %v early", r.URL, time.Until(at))
				}
				return false
			}
			resume[r.URL.RawQuery] = time.Now().Add(time.Minute)
			w.Header().Set("Date", "Mon, 01 Jan 1990 00:00:00 GMT")
			w.Header().Set("Retry-After", "Mon, 01 Jan 1990 00:01:00 GMT")
			return refuse(w, 503, "SlowDown")
		}
		data := append(make([]byte, twoParts), "end"...)
		testutil.Must(t, b.open(t).Put(t.Context(), "a", bytes.NewReader(data), int64(len(data))))
		if !bytes.Equal(b.objects["site/a"].data, data) {
			t.Error("the stored object differs")
		}
	})
}

func TestStoreThatServesNothingFails(t *testing.T) {
	t.Parallel()
	for retryAfter, bound := range map[string]time.Duration{"": 35 * time.Second, "1": 35 * time.Second, "86400": 3 * time.Minute} {
		withBucket(t, "Retry-After "+retryAfter, func(t *testing.T, b *bucket) {
			b.intercept = func(w http.ResponseWriter, _ *http.Request) bool {
				w.Header().Set("Retry-After", retryAfter)
				return refuse(w, 503, "SlowDown")
			}
			ctx, cancel := context.WithTimeout(t.Context(), bound)
			defer cancel()
			s := b.open(t)
			var group sync.WaitGroup
			for op := range strings.FieldsSeq(strings.Repeat("Put Get List Delete ", 10)) {
				group.Go(func() { expectFailure(t, op, try(ctx, s, op), "503 SlowDown: the store is unavailable") })
			}
			group.Wait()
			b.intercept = nil
			testutil.Must(t, useObject(t.Context(), s, "afterwards/"))
		})
	}
}

func TestObjectThatIsAlwaysRefusedFailsAlone(t *testing.T) {
	t.Parallel()
	withBucket(t, "Put", func(t *testing.T, b *bucket) {
		b.intercept = func(w http.ResponseWriter, r *http.Request) bool {
			return r.URL.Path == "/bucket/site/a" && refuse(w, 503, "SlowDown")
		}
		s := b.open(t)
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		defer group.Wait()
		defer cancel()
		group.Go(func() { expectFailure(t, "Put", try(ctx, s, "Put"), "unavailable") })
		for range 33 {
			pass(20 * time.Second)
			testutil.Must(t, useObject(ctx, s, "other/"))
		}
	})
}

func TestEachPageOfDeleteMarkersIsProgress(t *testing.T) {
	t.Parallel()
	for name, step := range map[string]int{"advancing": 1, "stuck on a page": 0} {
		withBucket(t, name, func(t *testing.T, b *bucket) {
			const pages = 200
			cfg := configFor("http://127.0.0.1:1")
			cfg.Timeout = pages / 4 * roundTrip
			s, err := s3.NewWithTransport(cfg, b)
			testutil.Must(t, err)
			testutil.Must(t, try(t.Context(), s, "Put"))
			b.intercept = func(w http.ResponseWriter, r *http.Request) bool {
				page, _ := strconv.Atoi(r.URL.Query().Get("continuation-token"))
				if page < pages {
					io.WriteString(w, "<ListBucketResult><IsTruncated>true</IsTruncated>")
					fmt.Fprintf(w, "<NextContinuationToken>%d</NextContinuationToken></ListBucketResult>", page+step)
				}
				return page < pages
			}
			ctx, cancel := deadline.WithTimeout(t.Context(), 2*cfg.Timeout)
			defer cancel()
			if keys, err := list(ctx, s, ""); step == 0 {
				expectFailure(t, "List", err, "no progress")
			} else if err != nil || len(keys) != 1 {
				t.Errorf("List = %v, %v", keys, err)
			}
		})
	}
}

func TestOwnerAnswersAClaimUnderARequestLimit(t *testing.T) {
	t.Parallel()
	withBucket(t, "a request in 8 s", func(t *testing.T, b *bucket) {
		b.objects["site/claims/a.claim"] = object{}
		b.intercept = (&quota{requests: 1, period: 8 * time.Second, status: 503}).intercept
		owner, err := archive.NewArchiver(b.open(t), archive.Config{})
		testutil.Must(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		owner.WatchClaims(ctx, archive.Source{ID: "site"})
		if _, ok := b.objects["site/claims/a.objection"]; !ok {
			t.Error("the owner has not objected")
		}
	})
}
