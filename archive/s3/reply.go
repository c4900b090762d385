package s3

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// errUnconfirmedEnd replaces the end of a reply that has neither a length nor chunks, and so looks
// the same when its connection breaks.
var errUnconfirmedEnd = errors.New("the connection was closed, and the reply does not state its length")

// replyChecker turns the replies of proxies and other web servers into errors of the connection,
// which are retried. The client library takes any 404 for a missing key or bucket, any XML document
// for a listing, and any 200 for a stored or downloaded object.
type replyChecker struct{ next http.RoundTripper }

func (c replyChecker) RoundTrip(r *http.Request) (*http.Response, error) {
	reply, err := c.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	if !fromS3(r, reply) {
		reply.Body.Close()
		return nil, fmt.Errorf("unexpected HTTP status %.60s in a reply that is not from S3 (check the endpoint and any proxy)", plaintext.Line(reply.Status))
	}
	reply.Header.Del("Expires") // the client library rejects any value but a date, such as the 0 of a proxy
	if confirmsDelete(r, reply) {
		reply.StatusCode = http.StatusNoContent // the client library accepts no other
	}
	if isDownload(r) && reply.StatusCode < 300 && reply.ContentLength < 0 && len(reply.TransferEncoding) == 0 && reply.ProtoMajor == 1 {
		reply.Body = readers.WithCloser(io.MultiReader(reply.Body, unconfirmedEnd{}), reply.Body)
	}
	return reply, nil
}

func isDownload(r *http.Request) bool { return r.Method == http.MethodGet && r.URL.RawQuery == "" }

// confirmsDelete reports whether reply is the 200 with which some servers answer a successful DELETE.
func confirmsDelete(r *http.Request, reply *http.Response) bool {
	if r.Method != http.MethodDelete || reply.StatusCode != http.StatusOK {
		return false
	}
	body := bytes.TrimSpace(peek(reply))
	return len(body) == 0 || strings.HasPrefix(rootElement(body), "Delete")
}

// fromS3 reports whether a reply that the client library would accept has the form that S3 gives it.
func fromS3(r *http.Request, reply *http.Response) bool {
	const md5Digits = 32 // the shortest ETag of S3; those of web servers are shorter
	hasETag := len(reply.Header.Get("ETag")) >= md5Digits
	switch {
	case reply.StatusCode == http.StatusNotFound:
		return errorCode(reply) != ""
	case reply.StatusCode != http.StatusOK, confirmsDelete(r, reply):
		return true
	case r.URL.Query().Has("list-type"):
		root := rootElement(peek(reply)) // ListBucketResult, but some servers name it after the request
		return strings.HasPrefix(root, "ListBucket") || strings.HasPrefix(root, "ListObjects")
	case r.Method == http.MethodPut:
		return hasETag || len(bytes.TrimSpace(peek(reply))) == 0
	case isDownload(r), r.Method == http.MethodDelete: // some servers guess the type from the contents, and a blob may be a web page
		return hasETag || !strings.HasPrefix(reply.Header.Get("Content-Type"), "text/html")
	}
	return true
}

// errorCode returns the code in the reply's error document, or "" if it has none.
func errorCode(reply *http.Response) string {
	var doc struct {
		XMLName xml.Name `xml:"Error"`
		Code    string
	}
	if xml.Unmarshal(peek(reply), &doc) != nil {
		return ""
	}
	return doc.Code
}

// peek returns the start of the reply's body without consuming it. The body repeats a read error.
func peek(reply *http.Response) []byte {
	start, _ := io.ReadAll(io.LimitReader(reply.Body, 16<<10))
	reply.Body = readers.WithCloser(io.MultiReader(bytes.NewReader(start), reply.Body), reply.Body)
	return start
}

// rootElement returns the name of the first element of an XML document, or "".
func rootElement(doc []byte) string {
	for d := xml.NewDecoder(bytes.NewReader(doc)); ; {
		token, err := d.Token()
		if err != nil {
			return ""
		}
		if element, ok := token.(xml.StartElement); ok {
			return element.Name.Local
		}
	}
}

type unconfirmedEnd struct{}

func (unconfirmedEnd) Read([]byte) (int, error) { return 0, errUnconfirmedEnd }
