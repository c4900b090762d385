package archiveurl

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive/s3"
)

func TestS3URLSelectsEndpointBucketAndPrefix(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if auth := r.Header.Get("Authorization"); r.URL.Path != "/bucket/my site/a" || !strings.Contains(auth, "/moon-1/") {
			t.Errorf("unexpected request for %s, signed %s", r.URL, auth)
		}
		w.WriteHeader(http.StatusNoContent)
	}))
	defer server.Close()
	s, err := Open("s3://bucket/my%20site/?region=moon-1&endpoint="+server.URL, Options{S3: s3.Config{AccessKeyID: "id", SecretAccessKey: "secret"}})
	if err == nil {
		err = s.Delete(t.Context(), "a")
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestMalformedS3URLsAreRejected(t *testing.T) {
	t.Parallel()
	for location, cause := range map[string]string{
		"s3://":                                  "expected s3://BUCKET/PREFIX",
		"s3://127.0.0.1:9000/bucket":             "?endpoint=",
		"s3://id:hush/hush@bucket":               "must not contain credentials",
		"s3://bucket/../other":                   "invalid S3 prefix",
		"s3://bucket?secret-access-key=hush":     "unknown S3 URL parameter",
		"s3://bucket?region=":                    "is empty",
		"s3://bucket?endpoint=127.0.0.1:2":       "given twice",
		"s3://bucket?instance-credentials=maybe": "yes or no",
		"s3://bucket?virtual-host=maybe":         "yes or no",
		"s3://bucket?virtual-host=yes":           "needs a DNS name",
	} {
		_, err := Open(location, Options{S3: s3.Config{Endpoint: "http://127.0.0.1:1"}})
		if err == nil || !strings.Contains(err.Error(), cause) || strings.Contains(err.Error(), "hush") {
			t.Errorf("Open(%q) returned %v; want %q without the secret", location, err, cause)
		}
	}
}
