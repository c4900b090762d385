package histories_test

import (
	"net/http"
	"net/http/httptest"
	"sync"

	"github.com/minio/minio-go/v7"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/s3"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// protTransportMu guards minio.DefaultTransport.
var protTransportMu sync.Mutex

// newBucket returns an S3 store that uses no socket, because an open one would stop simulated time.
func (r *protRun) newBucket() archive.Store {
	protTransportMu.Lock()
	defer protTransportMu.Unlock()
	usual := minio.DefaultTransport
	defer func() { minio.DefaultTransport = usual }()
	minio.DefaultTransport = func(bool) (*http.Transport, error) {
		transport := new(http.Transport)
		transport.RegisterProtocol("http", new(protBucket))
		return transport, nil
	}
	store, err := s3.New(s3.Config{Bucket: "bucket", Endpoint: "http://127.0.0.1:1", Region: "local", AccessKeyID: "testkey", SecretAccessKey: "testsecret"})
	r.must("open a bucket", err)
	return store
}

type protBucket struct{ testutil.Bucket }

func (b *protBucket) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.Body != nil {
		defer request.Body.Close()
	}
	reply := httptest.NewRecorder()
	b.ServeHTTP(reply, request)
	return reply.Result(), nil
}
