package s3_test

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/s3"
)

// These tests script the replies that the real servers in servers_test.go do not give on demand.

const accessKey, secretKey = "testkey", "testsecret"

func configFor(endpoint string) s3.Config {
	return s3.Config{Bucket: "bucket", Prefix: "site", Endpoint: endpoint, Region: "us-east-1", AccessKeyID: accessKey, SecretAccessKey: secretKey}
}

func open(t *testing.T, cfg s3.Config) archive.Store {
	t.Helper()
	s, err := s3.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// mock starts a server on loopback, and returns the configuration of a store on it.
func mock(t *testing.T, handler http.HandlerFunc) s3.Config {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		handler(w, r)
	}))
	t.Cleanup(server.Close)
	return configFor(server.URL)
}

func get(ctx context.Context, s archive.Store, key string) ([]byte, error) {
	r, err := s.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return io.ReadAll(r)
}

func list(ctx context.Context, s archive.Store, prefix string) (keys []string, _ error) {
	for o, err := range s.List(ctx, prefix) {
		if err != nil {
			return keys, err
		}
		keys = append(keys, o.Key)
	}
	return keys, nil
}

// try returns the result of one operation of the store.
func try(ctx context.Context, s archive.Store, op string) (err error) {
	switch op {
	case "Put":
		err = s.Put(ctx, "a", strings.NewReader("a"), 1)
	case "Get":
		_, err = get(ctx, s, "a")
	case "List":
		_, err = list(ctx, s, "")
	case "Delete":
		err = s.Delete(ctx, "a")
	}
	return err
}

// tryAll returns the result of each operation of the store.
func tryAll(ctx context.Context, s archive.Store) map[string]error {
	errs := map[string]error{}
	for _, op := range []string{"Put", "Get", "List", "Delete"} {
		errs[op] = try(ctx, s, op)
	}
	return errs
}

// expectFailure checks that err names its cause, reveals no secret and is not a missing or truncated object.
func expectFailure(t *testing.T, what string, err error, cause string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), cause) || strings.Contains(err.Error(), secretKey) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("%s: got error %v, want a failure with %q", what, err, cause)
	}
}

func TestPutIsRetriedWithLengthAndChecksum(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	s := open(t, mock(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		sum := md5.Sum(body)
		if r.URL.String() != "/bucket/site/log/a" || string(body) != "data" || r.ContentLength != 4 || r.Header.Get("If-None-Match") != "" ||
			r.Header.Get("Content-MD5") != base64.StdEncoding.EncodeToString(sum[:]) || r.Header.Get("X-Amz-Content-Sha256") != "UNSIGNED-PAYLOAD" {
			t.Errorf("unexpected request %s %s with body %q and header %v", r.Method, r.URL, body, r.Header)
		}
		if requests.Add(1) == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	if err := s.Put(t.Context(), "log/a", iotest.OneByteReader(strings.NewReader("data")), 4); err != nil {
		t.Error(err)
	}
	corrupt := iotest.DataErrReader(io.MultiReader(strings.NewReader("data"), iotest.ErrReader(errors.New("wrong checksum"))))
	expectFailure(t, "an error with the last bytes", s.Put(t.Context(), "log/a", corrupt, 4), "wrong checksum")
	expectFailure(t, "a key outside the prefix", s.Put(t.Context(), "../a", strings.NewReader("data"), 4), "invalid object key")
	if n := requests.Load(); n != 2 {
		t.Errorf("the server got %d requests, want 2", n)
	}
}

func TestErrorReplies(t *testing.T) {
	t.Parallel()
	elsewhere := mock(t, func(http.ResponseWriter, *http.Request) { t.Error("a redirect was followed") })
	for _, c := range []struct {
		status      int
		body, cause string
	}{
		{404, "<Error><Code>NoSuchBucket</Code></Error>", "bucket does not exist"},
		{403, "<Error><Code>AccessDenied</Code><Message>two\nlines</Message></Error>", "AccessDenied: two lines (check the credentials"},
		{301, "<Error><Code>PermanentRedirect</Code><Region>eu-west-1</Region></Error>", "set the region to eu-west-1"},
		{307, "", "unexpected HTTP status 307"},
		{400, "<html>" + secretKey, "unexpected HTTP status 400"},
	} {
		s := open(t, mock(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Location", elsewhere.Endpoint)
			w.WriteHeader(c.status)
			io.WriteString(w, c.body)
		}))
		for op, err := range tryAll(t.Context(), s) {
			expectFailure(t, op, err, c.cause)
		}
	}
}

func TestSilentServerTimesOut(t *testing.T) {
	t.Parallel()
	cfg := mock(t, func(_ http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	})
	cfg.Timeout = 50 * time.Millisecond
	for op, err := range tryAll(t.Context(), open(t, cfg)) {
		expectFailure(t, op, err, "no progress for 50ms")
	}
}

func TestInterruptedDownloads(t *testing.T) {
	t.Parallel()
	const data = "0123456789"
	serve := func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(data))
	}
	for name, c := range map[string]struct {
		resume http.HandlerFunc
		cause  string
	}{
		"resumed":       {serve, ""},
		"range ignored": {func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, data) }, "cannot resume"},
		"replaced":      {func(w http.ResponseWriter, r *http.Request) { w.Header().Set("ETag", `"new"`); serve(w, r) }, "cannot resume"},
		"short ranges": {func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Range") == "bytes=4-" {
				r.Header.Set("Range", "bytes=4-6")
			}
			serve(w, r)
		}, ""},
		"broken again": {func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Range", "bytes 4-9/10")
			w.Header().Set("Content-Length", "6")
			w.WriteHeader(http.StatusPartialContent)
		}, "connection was closed"},
	} {
		s := open(t, mock(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Range") != "" {
				c.resume(w, r)
				return
			}
			w.Header().Set("Content-Length", "10")
			io.WriteString(w, data[:4])
		}))
		if got, err := get(t.Context(), s, "a"); c.cause != "" {
			expectFailure(t, name, err, c.cause)
		} else if err != nil || !bytes.Equal(got, []byte(data)) {
			t.Errorf("%s: got %q, %v", name, got, err)
		}
	}
}

func TestListingCanceledBetweenPagesFails(t *testing.T) {
	t.Parallel()
	s := open(t, mock(t, func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>next</NextContinuationToken>
			<Contents><Key>site/</Key></Contents><Contents><Key>site/log/</Key></Contents><Contents><Key>site/log/a</Key></Contents></ListBucketResult>`)
	}))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var got []string
	for o, err := range s.List(ctx, "") {
		got = append(got, fmt.Sprintf("%s:%v", o.Key, errors.Is(err, context.Canceled)))
		cancel()
	}
	if want := "log/a:false :true"; strings.Join(got, " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCredentialsAndEnvironment(t *testing.T) {
	signed := make(chan string, 10)
	cfg := mock(t, func(w http.ResponseWriter, r *http.Request) {
		signed <- r.Header.Get("Authorization") + " token=" + r.Header.Get("X-Amz-Security-Token")
		w.WriteHeader(http.StatusNoContent)
	})
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("HOME", t.TempDir())
	// If instance credentials were ever tried without being asked for, the mock would get the request.
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", cfg.Endpoint)
	t.Setenv("AWS_ENDPOINT_URL", cfg.Endpoint)
	expect := func(s archive.Store, parts ...string) {
		t.Helper()
		if err := s.Delete(t.Context(), "a"); err != nil || len(signed) != 1 {
			t.Fatalf("Delete made %d requests and returned %v", len(signed), err)
		}
		got := <-signed
		for _, part := range parts {
			if !strings.Contains(got, part) {
				t.Errorf("the request has %q, want %q", got, part)
			}
		}
	}
	for op, err := range tryAll(t.Context(), open(t, s3.Config{Bucket: "bucket"})) {
		expectFailure(t, op, err, "no S3 credentials")
	}

	t.Setenv("AWS_ACCESS_KEY_ID", "from-env")
	t.Setenv("AWS_SECRET_ACCESS_KEY", secretKey)
	t.Setenv("AWS_SESSION_TOKEN", "session")
	t.Setenv("AWS_REGION", "moon-1")
	expect(open(t, s3.Config{Bucket: "bucket"}), "=from-env/", "/moon-1/", "token=session")
	expect(open(t, cfg), "=testkey/", "/us-east-1/")

	file := filepath.Join(t.TempDir(), "credentials")
	s := open(t, s3.Config{Bucket: "bucket", CredentialsFile: file, Profile: "backup"})
	_, err := s.Get(t.Context(), "a")
	expectFailure(t, "a missing file", err, file)
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("[backup]\n" + secretKey + "\n")
	expectFailure(t, "a malformed file", s.Delete(t.Context(), "a"), "needs a section [backup]")
	for _, id := range []string{"first", "rotated"} {
		write("[backup]\r\naws_access_key_id = " + id + "\r\n# aws_access_key_id = old\naws_secret_access_key=x\n[default]\naws_access_key_id = other\n")
		expect(s, "="+id+"/")
	}
}

func TestInvalidConfigurationsAreRejected(t *testing.T) {
	t.Parallel()
	for cause, change := range map[string]func(*s3.Config){
		"bucket name":          func(c *s3.Config) { c.Bucket = "a" },
		"prefix":               func(c *s3.Config) { c.Prefix = "a/../b" },
		"region":               func(c *s3.Config) { c.Region = "a/b" },
		"endpoint":             func(c *s3.Config) { c.Endpoint = "http://me:" + secretKey + "@127.0.0.1:1" },
		"expected https":       func(c *s3.Config) { c.Endpoint += "/bucket" },
		"set together":         func(c *s3.Config) { c.AccessKeyID = "" },
		"more than one source": func(c *s3.Config) { c.CredentialsFile = "credentials" },
	} {
		cfg := configFor("http://127.0.0.1:1")
		change(&cfg)
		_, err := s3.New(cfg)
		expectFailure(t, "New", err, cause)
	}
}
