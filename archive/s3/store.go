package s3

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

type store struct {
	fileproc.User // for the credentials file

	client  *minio.Core // nil if neither an endpoint nor a region is known
	bucket  string
	prefix  string // empty, or ends with a slash
	timeout time.Duration

	credentials      *credentials.Credentials
	namesCredentials bool           // false if the environment provides them
	abandoned        chan multipart // failed uploads that have not been aborted
}

func (s *store) Name() string { return strings.TrimSuffix("s3://"+s.bucket+"/"+s.prefix, "/") }

// check returns the error, if any, that rules out a request for key.
func (s *store) check(ctx context.Context, key string) error {
	switch {
	case !validPath(key):
		return fmt.Errorf("invalid object key %q", key)
	case s.client == nil:
		return fmt.Errorf("%s: no S3 endpoint (append ?endpoint=https://HOST to the URL, or ?region=REGION for Amazon S3, or set AWS_ENDPOINT_URL or AWS_REGION)", s.Name())
	}
	return ctx.Err()
}

// wrap adds the operation, the object and the endpoint to err, and translates the server's reply.
// If that refuses the credentials, the next request obtains them again, because a role can be replaced
// hours before its keys expire.
func (s *store) wrap(op, key string, err error) error {
	if err == nil {
		return nil
	}
	if reply, ok := errors.AsType[minio.ErrorResponse](err); ok {
		if refusesCredentials(reply) {
			s.credentials.Expire()
		}
		err = translate(reply, op)
	} else if failed, ok := errors.AsType[*url.Error](err); ok {
		err = failed.Err
	}
	return fmt.Errorf("%s %s/%s at %s: %w", op, s.Name(), key, s.client.EndpointURL().Host, err)
}

func refusesCredentials(reply minio.ErrorResponse) bool {
	switch reply.Code {
	case "ExpiredToken", "InvalidToken", "TokenRefreshRequired": // these have the status 400
		return true
	}
	return reply.StatusCode == http.StatusForbidden || reply.StatusCode == http.StatusUnauthorized
}

// translate turns an error reply into an error. Only a missing object matches fs.ErrNotExist: a
// missing bucket is a failure of the store, and no evidence about the archive's contents.
func translate(reply minio.ErrorResponse, op string) error {
	text := reply.Code + ": " + reply.Error()
	switch {
	case reply.Code == minio.NoSuchKey && op == "get":
		return fs.ErrNotExist
	case reply.Code == minio.NoSuchBucket:
		text = "the bucket does not exist (create it first)"
	case strings.HasPrefix(reply.Code, fmt.Sprint(reply.StatusCode)):
		// The body is not an S3 error. It may be a whole web page, or repeat the request's headers.
		text = "unexpected HTTP status " + reply.Code
	case reply.Region != "" && (reply.StatusCode == http.StatusMovedPermanently || reply.Code == minio.AuthorizationHeaderMalformed):
		text += " (set the region to " + reply.Region + ")"
	case reply.Code == "InvalidObjectState":
		text += " (the object is in an offline storage class; have the provider restore it, and remove the lifecycle rule that moved it)"
	case reply.StatusCode == http.StatusForbidden:
		text += " (check the credentials, their permissions and the clock)"
	}
	text = plaintext.Line(text[:min(len(text), 500)])
	if reply.StatusCode == http.StatusForbidden {
		return forbiddenError(text)
	}
	return errors.New(text)
}

// forbiddenError is a refusal of access, which a command does not wait out as an outage.
type forbiddenError string

func (e forbiddenError) Error() string   { return string(e) }
func (e forbiddenError) Forbidden() bool { return true }

func (s *store) List(ctx context.Context, prefix string) iter.Seq2[archive.Object, error] {
	return func(yield func(archive.Object, error) bool) {
		if err := s.check(ctx, prefix+"x"); err != nil {
			yield(archive.Object{}, err)
			return
		}
		err := do(ctx, s.timeout, func(ctx context.Context, c *call) error {
			opts := minio.ListObjectsOptions{Prefix: s.prefix + prefix, Recursive: true, FetchOwner: new(false)}
			if after := loadhint.ListsAfter(ctx); after != "" {
				opts.StartAfter = s.prefix + after
			}
			for o := range s.client.ListObjectsIter(ctx, s.bucket, opts) {
				if o.Err != nil {
					return o.Err
				}
				c.Disarm()
				// Consoles and gateways add folder markers, whose keys end with a slash.
				key := strings.TrimPrefix(o.Key, s.prefix)
				isListed := strings.HasPrefix(o.Key, opts.Prefix) && validPath(key)
				if isListed && !yield(archive.Object{Key: key, Size: o.Size, Modified: o.LastModified}, nil) {
					return nil
				}
				c.Arm()
			}
			// The client ends a canceled listing silently. Expiry must not take it for a complete one.
			return ctx.Err()
		})
		if err != nil {
			yield(archive.Object{}, s.wrap("list", prefix, err))
		}
	}
}

func (s *store) Delete(ctx context.Context, key string) error {
	if err := s.check(ctx, key); err != nil {
		return err
	}
	s.abortAbandoned(ctx)
	err := do(ctx, s.timeout, func(ctx context.Context, _ *call) error {
		return s.client.RemoveObject(ctx, s.bucket, s.prefix+key, minio.RemoveObjectOptions{})
	})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey { // Amazon reports success, but Google does not
		return nil
	}
	return s.wrap("delete", key, err)
}
