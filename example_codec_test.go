package raidstorage_test

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

// encryption is a deterministic AES-GCM: it derives the nonce from the data.
type encryption struct {
	aead     cipher.AEAD
	nonceKey []byte
}

func (e encryption) Encode(data []byte) ([]byte, error) {
	mac := hmac.New(sha256.New, e.nonceKey)
	mac.Write(data)
	nonce := mac.Sum(nil)[:e.aead.NonceSize()]
	return append(nonce, e.aead.Seal(nil, nonce, data, nil)...), nil
}

func (e encryption) Decode(encoded []byte) ([]byte, error) {
	n := e.aead.NonceSize()
	if len(encoded) < n {
		return nil, errors.New("the record is too short")
	}
	return e.aead.Open(nil, encoded[:n], encoded[n:], nil)
}

// encryptedBackend needs a secret of 32 random bytes.
func encryptedBackend(name, path string, secret []byte) raidstorage.Backend {
	keys, _ := hkdf.Key(sha256.New, secret, nil, "records", 64) // these calls fail only for invalid sizes
	block, _ := aes.NewCipher(keys[:32])
	aead, _ := cipher.NewGCM(block)
	file := filestorage.Backend(name, path, filestorage.Options{BlobDir: path + ".blobs"})
	return raidstorage.WithCodec(file, encryption{aead, keys[32:]})
}

// This example encrypts the records of both backends of a mirror.
func ExampleWithCodec() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "codec")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	secret := []byte("read these 32 bytes from a vault")
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		StateDir: dir + "/state",
		Backends: []raidstorage.Backend{encryptedBackend("one", dir+"/one.fs", secret), encryptedBackend("two", dir+"/two.fs", secret)},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()

	_, err = raidstorage.Transact(ctx, mirror, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return tx.Put(0, []byte("confidential"))
	})
	if err != nil {
		log.Fatal(err)
	}
	rev, err := raidstorage.Load(ctx, mirror, 0)
	if err != nil {
		log.Fatal(err)
	}
	file, err := os.ReadFile(dir + "/one.fs")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s, readable in the file: %v\n", rev.Data, bytes.Contains(file, rev.Data))
	// Output: confidential, readable in the file: false
}
