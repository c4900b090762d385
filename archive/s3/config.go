// Package s3 keeps an archive in a bucket of Amazon S3 or of a compatible object store.
//
// It uses only what all such stores implement: requests of known length with Content-MD5,
// multipart uploads, range reads and paged listings. It needs neither conditional writes nor
// sorted listings. It never looks up a bucket's region and never follows a redirect, so requests go
// only to the configured endpoint, or through the proxy in HTTPS_PROXY or HTTP_PROXY.
package s3

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/zeoraid/raidstorage/archive"
)

const (
	defaultTimeout  = 30 * time.Second
	attempts        = 5  // per request, within about three seconds; longer outages are left to the caller
	idleConnections = 64 // more than the parallel requests of package archive, so that none needs a new handshake
)

// Config describes a store. It must name a bucket, and either it or the environment must provide
// an endpoint or a region.
//
// At most one of AccessKeyID, CredentialsFile and InstanceCredentials may be set. Without them and
// without Profile, the credentials are AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and
// AWS_SESSION_TOKEN. Failing that, they are read from AWS_SHARED_CREDENTIALS_FILE or
// ~/.aws/credentials.
type Config struct {
	Bucket string
	Prefix string // the archive's path within the bucket; may be empty

	// Endpoint is the server's URL, such as https://objects.example.org:9000. The default is
	// AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or else Amazon S3 in Region.
	Endpoint string
	// Region defaults to the one in an Amazon endpoint's name, AWS_REGION, AWS_DEFAULT_REGION, or
	// else us-east-1 if there is an endpoint.
	Region string
	// VirtualHost addresses the bucket as a subdomain of the endpoint, instead of in the path. The
	// endpoints of Amazon, Google and Alibaba do not need it.
	VirtualHost bool

	AccessKeyID, SecretAccessKey string
	// CredentialsFile has the format of ~/.aws/credentials. It is read for each request, so that
	// keys can be rotated. Only static keys are used: no program is run, and no service contacted.
	CredentialsFile string
	// Profile is a section of the credentials file. The default is AWS_PROFILE, or else "default".
	Profile string
	// InstanceCredentials obtains temporary credentials for the role of the EC2 instance, ECS task
	// or EKS pod. Only this setting makes the store contact a metadata or token service.
	InstanceCredentials bool

	// Timeout is how long a request may make no progress. The default is 30 seconds.
	Timeout time.Duration
}

// New returns the store that cfg describes. It rejects invalid settings, but makes no request and
// reads no file. Settings that the environment fails to provide are reported by the store's
// methods, so that a configuration can be checked outside the server's environment.
//
// If the server answers 503 or 429, all methods slow down, obey Retry-After, and repeat the request
// for as long as the server keeps serving others, up to ten minutes.
//
// Put replaces an existing object. If the bucket forbids that and the contents are the same, the error
// matches [fs.ErrExist]. Put buffers at most 16 MiB, or a ten-thousandth of a larger
// object if that is more. A multipart upload waits out an outage of up to the timeout. If it fails and
// cannot be aborted, the next Put or Delete that reaches the server aborts it.
func New(cfg Config) (archive.Store, error) { return newStore(cfg, newTransport) }

func newTransport(secure bool) (http.RoundTripper, error) {
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	transport.ResponseHeaderTimeout = 0 // each request has a watchdog
	transport.MaxIdleConnsPerHost = idleConnections
	return transport, nil
}

func newStore(cfg Config, newTransport func(secure bool) (http.RoundTripper, error)) (archive.Store, error) {
	if s3utils.CheckValidBucketName(cfg.Bucket) != nil {
		return nil, fmt.Errorf("invalid S3 bucket name %q", cfg.Bucket)
	}
	s := &store{bucket: cfg.Bucket, timeout: cmp.Or(cfg.Timeout, defaultTimeout), abandoned: make(chan multipart, maxAbandoned)}
	if prefix := strings.Trim(cfg.Prefix, "/"); prefix != "" {
		if !validPath(prefix) {
			return nil, fmt.Errorf("invalid S3 prefix %q", cfg.Prefix)
		}
		s.prefix = prefix + "/"
	}
	if cfg.Timeout < 0 {
		return nil, fmt.Errorf("negative S3 timeout %v", cfg.Timeout)
	}
	creds, err := newCredentials(cfg, s.timeout, s)
	if err != nil {
		return nil, err
	}
	s.credentials = creds
	s.namesCredentials = cfg.AccessKeyID != "" || cfg.CredentialsFile != ""
	endpoint, region, err := locate(cfg)
	if err != nil {
		return nil, err
	}
	if endpoint == nil {
		return s, nil
	}
	lookup := minio.BucketLookupAuto
	if cfg.VirtualHost {
		if net.ParseIP(endpoint.Hostname()) != nil {
			return nil, fmt.Errorf("invalid S3 endpoint %s: virtual-host addressing needs a DNS name", endpoint)
		}
		lookup = minio.BucketLookupDNS
	}
	secure := endpoint.Scheme == "https"
	transport, err := newTransport(secure)
	if err != nil {
		return nil, err
	}
	// With a region, the client does not ask the server for the bucket's location.
	s.client, err = minio.NewCore(endpoint.Host, &minio.Options{
		Creds: creds, Secure: secure, Region: region, MaxRetries: attempts, BucketLookup: lookup,
		Transport: pinnedTransport{endpoint.Hostname(), cfg.Bucket, limiter{replyChecker{transport}, s.timeout, newPacer()}},
	})
	if err != nil {
		return nil, fmt.Errorf("invalid S3 endpoint %s: %w", endpoint, err)
	}
	s.client.SetS3EnableDualstack(strings.Contains(endpoint.Host, ".dualstack."))
	return s, nil
}

// locate returns the endpoint and the region. The endpoint is nil if neither is known.
func locate(cfg Config) (*url.URL, string, error) {
	address := cmp.Or(cfg.Endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"))
	region := cmp.Or(cfg.Region, os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"))
	if strings.Trim(strings.ToLower(region), "abcdefghijklmnopqrstuvwxyz0123456789-_") != "" {
		return nil, "", fmt.Errorf("invalid S3 region %q", region)
	}
	if strings.Trim(strings.TrimPrefix(address, "https://"), "/") == "s3.amazonaws.com" { // the legacy global endpoint
		address, region = "", cmp.Or(region, "us-east-1")
	}
	switch {
	case address == "" && region == "":
		return nil, "", nil
	case address == "" && strings.HasPrefix(region, "cn-"):
		address = "https://s3." + region + ".amazonaws.com.cn"
	case address == "":
		address = "https://s3." + region + ".amazonaws.com"
	case !strings.Contains(address, "://"):
		address = "https://" + address
	}
	u, err := url.Parse(strings.TrimSuffix(address, "/"))
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.Path != "" || strings.ContainsAny(address, "@?#") {
		// The address is not repeated, because it may contain a password.
		return nil, "", errors.New("invalid S3 endpoint: expected https://HOST[:PORT] or http://HOST[:PORT]")
	}
	return u, cmp.Or(cfg.Region, s3utils.GetRegionFromURL(*u), region, "us-east-1"), nil
}

// pinnedTransport refuses hosts other than the endpoint and the bucket's subdomain of it. The client
// library rewrites Amazon's host names, and uses us-east-1 for a region that it does not know.
type pinnedTransport struct {
	host, bucket string
	next         http.RoundTripper
}

func (p pinnedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if host := r.URL.Hostname(); host != p.host && host != p.bucket+"."+p.host {
		if r.Body != nil {
			r.Body.Close()
		}
		return nil, fmt.Errorf("the region is unknown or does not match the endpoint: the request would go to %s", host)
	}
	return p.next.RoundTrip(r)
}

// validPath rejects the empty, "." and ".." elements that some servers resolve as a file system does.
func validPath(p string) bool { return p != "." && fs.ValidPath(p) }
