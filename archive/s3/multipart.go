package s3

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

const (
	minPartSize  = 16 << 20
	maxParts     = 10_000   // the limit of the protocol
	assemblyRate = 10 << 20 // bytes per second; some servers copy all parts before they reply
	abortTimeout = 2 * time.Second
	maxAbandoned = 1000 // any more are left to the bucket's lifecycle rule
)

// multipart identifies a multipart upload.
type multipart struct{ object, id string }

// putParts makes a multipart upload, one part at a time.
func (s *store) putParts(ctx context.Context, object string, body io.Reader, size int64) (err error) {
	var id string
	err = s.persist(ctx, s.timeout, func(ctx context.Context, _ *call) (err error) {
		id, err = s.client.NewMultipartUpload(ctx, s.bucket, object, minio.PutObjectOptions{})
		return err
	})
	if err != nil {
		return err
	}
	defer func() {
		if err != nil { // abandoned parts are invisible, but are billed
			s.abandon(multipart{object, id})
			s.abortAbandoned(context.WithoutCancel(ctx))
		}
	}()
	var parts []minio.CompletePart
	buffer := make([]byte, max(minPartSize, (size+maxParts-1)/maxParts))
	for left := size; left > 0; left -= int64(len(buffer)) {
		buffer = buffer[:min(left, int64(len(buffer)))]
		sum, err := fill(ctx, buffer, body)
		if err != nil {
			return err
		}
		part := minio.CompletePart{PartNumber: len(parts) + 1}
		err = s.persist(ctx, s.timeout, sending(buffer, func(ctx context.Context, data io.Reader) error {
			opts := minio.PutObjectPartOptions{Md5Base64: sum, DisableContentSha256: true}
			stored, err := s.client.PutObjectPart(ctx, s.bucket, object, id, part.PartNumber, data, int64(len(buffer)), opts)
			part.ETag = stored.ETag
			return err
		}))
		if err != nil {
			return err
		}
		parts = append(parts, part)
	}
	return s.persist(ctx, s.timeout+deadline.TransferTime(size, assemblyRate), func(ctx context.Context, _ *call) error {
		_, err := s.client.CompleteMultipartUpload(ctx, s.bucket, object, id, parts, minio.PutObjectOptions{})
		return err
	})
}

// persist is like do, but repeats the request during an outage until the store's timeout has passed,
// because a failure discards all parts that were uploaded before.
func (s *store) persist(ctx context.Context, timeout time.Duration, r request) error {
	err := do(ctx, timeout, r)
	delay := backoff.Backoff{Min: s.timeout / 100, Max: s.timeout / 10}
	for end := time.Now().Add(s.timeout); isOutage(err) && !errors.Is(err, context.DeadlineExceeded) && time.Now().Before(end); {
		if err := delay.Wait(ctx); err != nil {
			return err
		}
		err = do(ctx, timeout, r)
	}
	return err
}

// isOutage reports whether a request failed without the server having refused it.
func isOutage(err error) bool {
	reply, ok := errors.AsType[minio.ErrorResponse](err)
	if !ok {
		return err != nil
	}
	switch reply.StatusCode {
	case http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusInternalServerError,
		http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return true
	}
	return false
}

// abandon queues an upload for abortAbandoned.
func (s *store) abandon(u multipart) {
	select {
	case s.abandoned <- u:
	default:
	}
}

// abortAbandoned aborts the uploads that have failed. The outage that made one fail usually prevents
// its abort as well, so each later Put and Delete calls it again.
func (s *store) abortAbandoned(ctx context.Context) {
	for range len(s.abandoned) {
		select {
		case u := <-s.abandoned:
			err := do(ctx, s.timeout, func(ctx context.Context, _ *call) error {
				ctx, cancel := context.WithTimeout(ctx, abortTimeout)
				defer cancel()
				return s.client.AbortMultipartUpload(ctx, s.bucket, u.object, u.id)
			})
			if isOutage(err) {
				s.abandon(u)
				return
			}
		default:
			return
		}
	}
}
