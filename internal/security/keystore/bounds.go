package keystore

import (
	"encoding/asn1"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
)

// A key store or trust store may be half-written, or crafted to exhaust memory or CPU. These
// limits are checked before the file reaches the third-party parsers, which trust their input.
const (
	// fileBytesMax is the maximum size of a store. A system trust store has about 300 KB.
	fileBytesMax = 16 << 20
	// iterationsMax limits key derivation to about one second. Typical stores use 2,048 to 600,000
	// iterations.
	iterationsMax = 5_000_000
	derDepthMax   = 32
)

// Errors from the checks that precede parsing.
var (
	ErrNoFile     = errors.New("not a regular file")
	ErrLarge      = fmt.Errorf("the file has more than %d bytes", fileBytesMax)
	ErrIterations = fmt.Errorf("key derivation needs more than %d iterations; recreate the store with fewer",
		iterationsMax)
	errLength = errors.New("a length field exceeds the size of the store")
)

// ReadFile reads a file that a config refers to. It rejects anything but a regular file of at most
// 16 MiB.
func ReadFile(path string) ([]byte, error) {
	info, err := os.Stat(path) // stat first, because opening a named pipe blocks
	switch {
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, fmt.Errorf("%s: %w", path, ErrNoFile)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, fileBytesMax+1))
	if err == nil && len(b) > fileBytesMax {
		err = fmt.Errorf("%s: %w", path, ErrLarge)
	}
	return b, err
}

const (
	jksPrivateKey = 1
	jksTrusted    = 2
	jksDigest     = 20
)

// checkJKS validates the length fields of a JKS file, because the parser allocates memory for them
// without any check. The format is:
//
//	magic, version, entry count
//	per entry: tag, alias, time, and
//	  tag 1 (private key):  length, key, certificate count, certificates
//	  tag 2 (trusted cert): one certificate, preceded by its type since version 2
//	SHA-1 digest
func checkJKS(b []byte) error {
	w := jksCursor{rest: b}
	w.skip(4)
	w.version = w.readUint32()
	for range w.readUint32() {
		tag := w.readUint32()
		w.skipString()
		w.skip(8)
		switch tag {
		case jksPrivateKey:
			w.skip(w.readUint32())
			for range w.readUint32() {
				w.skipCertificate()
				if w.truncated {
					return errLength
				}
			}
		case jksTrusted:
			w.skipCertificate()
		default:
			return errLength // an unknown entry type usually means that an earlier length field was wrong
		}
		if w.truncated {
			return errLength
		}
	}
	w.skip(jksDigest)
	if w.truncated {
		return errLength
	}
	return nil
}

// jksCursor reads through a JKS file. A read past the end sets truncated, after which all reads
// return zeros.
type jksCursor struct {
	rest      []byte
	version   uint32
	truncated bool
}

func (c *jksCursor) skip(n uint32) []byte {
	if c.truncated || uint64(n) > uint64(len(c.rest)) {
		c.truncated = true
		return make([]byte, min(n, 4))
	}
	b := c.rest[:n]
	c.rest = c.rest[n:]
	return b
}

func (c *jksCursor) readUint32() uint32 { return binary.BigEndian.Uint32(c.skip(4)) }

func (c *jksCursor) skipString() { c.skip(uint32(binary.BigEndian.Uint16(c.skip(2)))) }

func (c *jksCursor) skipCertificate() {
	if c.version != 1 {
		c.skipString()
	}
	c.skip(c.readUint32())
}

// checkIterations rejects excessive iteration counts in a PKCS12 file. It recognizes a count as an
// INTEGER that follows an OCTET STRING, the salt. Counts inside the encrypted parts cannot be
// checked, but common tools use the same count throughout a file.
func checkIterations(der []byte, depth int) error {
	var before asn1.RawValue
	for len(der) > 0 && depth < derDepthMax {
		var v asn1.RawValue
		rest, err := asn1.Unmarshal(der, &v)
		if err != nil {
			return nil //nolint:nilerr // an OCTET STRING need not contain DER, and the parser reports real errors
		}
		isInteger := v.Class == asn1.ClassUniversal && v.Tag == asn1.TagInteger
		followsSalt := before.Class == asn1.ClassUniversal && before.Tag == asn1.TagOctetString
		switch {
		case isInteger && followsSalt:
			var n int64
			if _, err := asn1.Unmarshal(v.FullBytes, &n); err != nil || n > iterationsMax {
				return ErrIterations
			}
		case v.IsCompound, v.Class == asn1.ClassUniversal && v.Tag == asn1.TagOctetString:
			if err := checkIterations(v.Bytes, depth+1); err != nil {
				return err
			}
		}
		before = v
		der = rest
	}
	return nil
}
