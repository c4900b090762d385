package main

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storagetest"
)

// site is the service on a test mirror, in simulated time.
type site struct {
	t       *testing.T
	mirror  *storagetest.Mirror
	handler http.Handler
}

func withSite(t *testing.T, test func(*site)) {
	synctest.Test(t, func(t *testing.T) {
		mirror := storagetest.NewMirror(t, "one", "two")
		test(&site{t, mirror, service{mirror: mirror.Mirror, retention: time.Minute}.routes()})
	})
}

// want sends a request, and checks the status. header has pairs of a name and a value.
func (s *site) want(status int, method, target, body string, header ...string) *httptest.ResponseRecorder {
	s.t.Helper()
	request := httptest.NewRequestWithContext(s.t.Context(), method, target, strings.NewReader(body))
	for i := 0; i < len(header); i += 2 {
		request.Header.Set(header[i], header[i+1])
	}
	response := httptest.NewRecorder()
	s.handler.ServeHTTP(response, request)
	if response.Code != status {
		s.t.Fatalf("%s %s: status %d, want %d: %s", method, target, response.Code, status, response.Body)
	}
	return response
}

// put uploads a file, and returns the tid.
func (s *site) put(name, contents string) string {
	s.t.Helper()
	response := s.want(http.StatusOK, "PUT", "/files/"+name, contents, "Content-Type", "text/markdown")
	return strings.Trim(response.Header().Get("ETag"), `"`)
}

func (s *site) wantBody(target, want string) {
	s.t.Helper()
	if got := s.want(http.StatusOK, "GET", target, "").Body.String(); got != want {
		s.t.Errorf("GET %s: got %q, want %q", target, got, want)
	}
}

func TestDownloadHonorsRangesAndETags(t *testing.T) {
	withSite(t, func(s *site) {
		s.want(http.StatusNotFound, "GET", "/files/notes/a", "")
		etag := `"` + s.put("notes/a", "0123456789") + `"`
		s.put("notes/b", "") // changes no other ETag
		s.wantBody("/files/notes/b", "")
		part := s.want(http.StatusPartialContent, "GET", "/files/notes/a", "", "Range", "bytes=3-5")
		if part.Body.String() != "345" || part.Header().Get("Content-Type") != "text/markdown" {
			s.t.Errorf("got %q with %v", part.Body, part.Header())
		}
		s.want(http.StatusNotModified, "GET", "/files/notes/a", "", "If-None-Match", etag)
		s.put("notes/a", "new")
		s.want(http.StatusOK, "GET", "/files/notes/a", "", "If-None-Match", etag)
		s.want(http.StatusOK, "DELETE", "/files/notes/a", "")
		s.want(http.StatusNotFound, "GET", "/files/notes/a", "")
	})
}

func TestHistoryLeadsToEarlierContentsUntilAPack(t *testing.T) {
	withSite(t, func(s *site) {
		first, second := s.put("a", "draft"), s.put("a", "final")
		s.wantBody("/history/a", second+" 2000-01-01T00:00:00Z\n"+first+" 2000-01-01T00:00:00Z\n")
		s.want(http.StatusOK, "POST", "/pack", "")
		s.wantBody("/files/a?at="+first, "draft")

		time.Sleep(2 * time.Minute)
		s.want(http.StatusOK, "POST", "/pack", "")
		s.want(http.StatusBadRequest, "GET", "/files/a?at="+first, "")
		s.wantBody("/files/a", "final")
	})
}

func TestBadRequestsAreRefused(t *testing.T) {
	withSite(t, func(s *site) {
		s.want(http.StatusBadRequest, "PUT", "/files/%ff", "the name is not UTF-8")
		s.want(http.StatusBadRequest, "GET", "/files/a?at=yesterday", "")
		s.want(http.StatusBadRequest, "GET", "/changes", "")
		s.want(http.StatusNotFound, "GET", "/history/a", "")
	})
}

func TestServiceSurvivesAFailedDiskAndReportsIt(t *testing.T) {
	withSite(t, func(s *site) {
		s.mirror.Fail("one")
		s.put("a", "on one disk")
		if body := s.want(http.StatusOK, "GET", "/metrics", "").Body.String(); !strings.Contains(body, `backends_in_sync{mirror="mirror"} 1`) {
			s.t.Errorf("the metrics do not show the failure:\n%s", body)
		}
		s.mirror.Heal("one")
		if err := s.mirror.WaitFor(s.t.Context(), raidstorage.Optimal); err != nil {
			s.t.Fatal(err)
		}
		s.mirror.Fail("two")
		s.wantBody("/files/a", "on one disk")
		s.mirror.Fail("one")
		s.want(http.StatusServiceUnavailable, "PUT", "/files/a", "on no disk")
	})
}

func TestFeedNamesTheChangedFilesAndBreaksOffAfterAnError(t *testing.T) {
	mirror := storagetest.NewMirror(t, "one", "two")
	s := &site{t, mirror, service{mirror: mirror.Mirror, retention: time.Minute}.routes()}
	server := httptest.NewServer(s.handler)
	defer server.Close()
	first, second := s.put("a", "1"), s.put("b", "2")

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	request, _ := http.NewRequestWithContext(ctx, "GET", server.URL+"/changes?after="+first, nil) // the URL is valid
	response, err := server.Client().Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	feed := bufio.NewReader(response.Body)
	for _, want := range []string{second + ` ["b"]`, s.put("a", "3") + ` ["a"]`} {
		if line, err := feed.ReadString('\n'); line != want+"\n" {
			t.Errorf("the feed has %q, want %q: %v", line, want, err)
		}
	}
	mirror.Close()
	if rest, err := io.ReadAll(feed); len(rest) > 0 || err != io.ErrUnexpectedEOF {
		t.Errorf("the feed ends with %q, %v", rest, err)
	}
}

func TestBackupRestoresTheFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir() + "/data"
		archived, err := archive.Init(t.Context(), archive.Dir(dir+"/backup"), archive.Options{})
		if err != nil {
			t.Fatal(err)
		}
		opened, err := open(t.Context(), dir)
		if err != nil {
			t.Fatal(err)
		}
		defer opened.mirror.Close()
		s := &site{t: t, handler: opened.routes()}
		s.put("a", "backed up")
		if body := s.want(http.StatusOK, "GET", "/metrics", "").Body.String(); !strings.Contains(body, `backup_failing{backup="local"`) {
			t.Errorf("the metrics lack the backup:\n%s", body)
		}
		if err := opened.mirror.Close(); err != nil {
			t.Fatal(err)
		}

		restored := storagetest.NewMirror(t, "one")
		if _, err := archived.Restore(t.Context(), restored, archive.Target{}); err != nil {
			t.Fatal(err)
		}
		s.handler = service{mirror: restored.Mirror}.routes()
		s.wantBody("/files/a", "backed up")
	})
}
