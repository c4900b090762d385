package archive

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"filippo.io/age"

	"github.com/zeoraid/raidstorage/internal/access/secretfile"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
)

// GenerateKey returns the contents of a new key file, in the format of age-keygen, and its public
// key. An encrypted archive cannot be restored without its key.
//
// The key is an X25519 key. For post-quantum [Options.Recipients], use [GenerateKeyFor].
func GenerateKey() (key []byte, recipient string, err error) {
	//lint:ignore SA1019 a post-quantum key cannot share an archive with X25519 recipients, and enlarges every object
	id, err := age.GenerateX25519Identity()
	if err != nil {
		return nil, "", err
	}
	return fmt.Appendf(nil, "# public key: %s\n%s\n", id.Recipient(), id), id.Recipient().String(), nil
}

// GenerateKeyFor is like [GenerateKey], but returns a key that can share an archive with the given
// [Options.Recipients]. It is a post-quantum key if they are, because age does not mix the two kinds.
func GenerateKeyFor(recipients []string) (key []byte, recipient string, err error) {
	if !slices.ContainsFunc(recipients, isPostQuantum) {
		return GenerateKey()
	}
	id, err := age.GenerateHybridIdentity()
	if err != nil {
		return nil, "", err
	}
	return fmt.Appendf(nil, "# public key: %s\n%s\n", id.Recipient(), id), id.Recipient().String(), nil
}

func isPostQuantum(recipient string) bool {
	return strings.HasPrefix(strings.TrimSpace(recipient), "age1pq1")
}

// keyring encrypts and decrypts the objects of one archive. A nil keyring leaves them in clear.
type keyring struct {
	identities []age.Identity
	own        []string // the public keys of identities
	escrow     []string // Options.Recipients
	recipients []age.Recipient
	hashKey    []byte
}

// secrets is the encrypted part of the header. The recipients are inside it, so that write access
// to the store is not enough to add one.
type secrets struct {
	HashKey    []byte   `json:"hash_key"`
	Recipients []string `json:"recipients"`
}

// parseKeys never passes on an error of age's parsers, which may quote a secret key.
func parseKeys(opts Options) (*keyring, error) {
	if opts.Key == nil {
		if len(opts.Recipients) > 0 {
			return nil, newError(ErrKey, "", "recipients require a key")
		}
		return nil, nil
	}
	identities, err := parseIdentities(secretfile.Trim(secretfile.Decode(opts.Key)))
	if err != nil {
		return nil, err
	}
	k := &keyring{identities: identities}
	for _, id := range identities {
		switch id := id.(type) {
		case *age.X25519Identity:
			k.own = append(k.own, id.Recipient().String())
		case *age.HybridIdentity:
			k.own = append(k.own, id.Recipient().String())
		}
	}
	for i, name := range opts.Recipients {
		name = strings.TrimSpace(name)
		if r, err := parseRecipients(name); err != nil || len(r) != 1 {
			return nil, newError(ErrKey, "a public key starts with age1", "recipient %d is not an age public key", i+1)
		}
		k.escrow = append(k.escrow, name)
	}
	return k, nil
}

// parseIdentities parses the text of a key file. Its error names the mistake without quoting the text.
func parseIdentities(text string) ([]age.Identity, error) {
	identities, err := age.ParseIdentities(strings.NewReader(text))
	if err == nil {
		return identities, nil
	}
	const prefix = "AGE-SECRET-KEY-"
	refuse := func(hint, format string, args ...any) ([]age.Identity, error) {
		return nil, newError(ErrKey, hint, "the key is not an age identity file: "+format, args...)
	}
	for i, line := range strings.Split(text, "\n") {
		switch _, err := age.ParseIdentities(strings.NewReader(line)); {
		case err == nil, line == "", line[0] == '#':
		case strings.HasPrefix(strings.ToUpper(line), prefix):
			return refuse("copy it again, in capitals and on one line", "the secret key in line %d is incomplete or mistyped", i+1)
		case strings.HasPrefix(line, "age1"):
			return refuse("the secret key starts with "+prefix, "line %d holds a public key", i+1)
		case strings.HasPrefix(line, "age-encryption.org/"), strings.Contains(line, "BEGIN AGE ENCRYPTED FILE"):
			return refuse("decrypt it first, with age -d", "it is encrypted")
		default:
			return refuse("a secret key starts with "+prefix+", and a comment with #", "line %d is neither a secret key nor a comment", i+1)
		}
	}
	if strings.Contains(text, prefix) {
		return refuse("put the secret key on a line of its own", "the secret key is inside a comment")
	}
	return refuse("a key file has a line that starts with "+prefix+", as age-keygen writes it", "it holds no secret key")
}

func parseRecipients(names ...string) ([]age.Recipient, error) {
	//lint:ignore SA1019 existing archives have X25519 recipients
	return age.ParseRecipients(strings.NewReader(strings.Join(names, "\n")))
}

// seal generates the secrets of a new archive.
func (k *keyring) seal() (sealed []byte, err error) {
	s := secrets{HashKey: make([]byte, sha256.Size), Recipients: slices.Concat(k.own, k.escrow)}
	if slices.ContainsFunc(s.Recipients, func(r string) bool { return isPostQuantum(r) != isPostQuantum(s.Recipients[0]) }) {
		return nil, newError(ErrKey, "use keys of one kind: age-keygen makes them with -pq=true or -pq=false",
			"the key and the recipients mix post-quantum keys with others")
	}
	rand.Read(s.HashKey)
	if k.recipients, err = parseRecipients(s.Recipients...); err != nil {
		return nil, err
	}
	plain, err := json.Marshal(s)
	if err != nil {
		return nil, err
	}
	r, _, err := k.encrypt(bytes.NewReader(plain), int64(len(plain)))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

func errWrongKey() error {
	return newError(ErrKey, "use the key file with which the archive was created, or that of a recipient", "wrong key: it does not decrypt the archive")
}

// lacksSecrets reports whether the header of an encrypted archive is lost. Encryption still detects a
// corrupt blob, but its hash cannot be checked.
func (k *keyring) lacksSecrets() bool { return k != nil && k.hashKey == nil }

func (k *keyring) unseal(sealed []byte) error {
	var s secrets
	r, err := k.decrypt(bytes.NewReader(sealed))
	if errtype.Is[*age.NoIdentityMatchError](err) {
		return errWrongKey()
	}
	if err == nil {
		err = json.NewDecoder(r).Decode(&s)
	}
	if err == nil {
		k.recipients, err = parseRecipients(s.Recipients...)
	}
	if err != nil {
		return damaged(headerKey, err)
	}
	for _, name := range k.escrow {
		if !slices.Contains(s.Recipients, name) {
			return newError(ErrKey, "recipients are fixed when an archive is created; create a new archive to change them",
				"%s is not a recipient of the archive", name)
		}
	}
	k.hashKey = s.HashKey
	return nil
}

// encrypt returns the stored form of the size bytes of plain, and its size.
func (k *keyring) encrypt(plain io.Reader, size int64) (io.Reader, int64, error) {
	if k == nil {
		return plain, size, nil
	}
	const nonce, chunk, tag = 16, 64 << 10, 16 // see c2sp.org/age
	r, err := age.EncryptReader(plain, k.recipients...)
	if err != nil {
		return nil, 0, err
	}
	// The header's length depends on the recipients, so it is measured.
	var start bytes.Buffer
	head, err := age.ExtractHeader(io.TeeReader(r, &start))
	if err != nil {
		return nil, 0, err
	}
	chunks := max(1, (size+chunk-1)/chunk)
	return io.MultiReader(&start, r), int64(len(head)) + nonce + size + chunks*tag, nil
}

func (k *keyring) decrypt(stored io.Reader) (io.Reader, error) {
	if k == nil {
		return stored, nil
	}
	return age.Decrypt(stored, k.identities...)
}

// blobHash converts the SHA-256 of a blob to the hash in its key. In an encrypted archive the hash
// is keyed, so that a listing does not reveal whether a known file is present.
func (k *keyring) blobHash(sum []byte) blobHash {
	if k == nil {
		return blobHash(sum)
	}
	mac := hmac.New(sha256.New, k.hashKey)
	mac.Write(sum)
	return blobHash(mac.Sum(nil))
}
