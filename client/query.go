package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
)

// queryErrorBytesMax limits how much of an error response is quoted.
const queryErrorBytesMax = 4 << 10

// AdminServer addresses the admin server of any node of a cluster.
type AdminServer struct {
	URL            string       // For example, "http://localhost:9644".
	User, Password string       // Credentials for basic authentication, if the server requires them.
	HTTP           *http.Client // The client to use, for example with TLS settings. Nil means http.DefaultClient.
}

// Query asks the cluster's actors for their live state, like "kagami query --json". name is
// "partitions", "mirrors", "actors", "nodes", "journal" or "groups". filters has that command's
// options, such as "mirror". Query decodes the JSON array of the response into rows, which must
// point to a slice. Rows of a node that did not respond have the field "unreachable".
func (a AdminServer) Query(ctx context.Context, name string, filters url.Values, rows any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet,
		strings.TrimSuffix(a.URL, "/")+"/api/"+url.PathEscape(name)+"?"+filters.Encode(), nil)
	if err != nil {
		return fmt.Errorf("query %s: %w", name, err)
	}
	if a.User != "" {
		req.SetBasicAuth(a.User, a.Password)
	}
	resp, err := cmp.Or(a.HTTP, http.DefaultClient).Do(req)
	if err != nil {
		return fmt.Errorf("query %s: %w", name, err)
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(resp.Body, queryErrorBytesMax))
		return fmt.Errorf("query %s: %s: %s", name, resp.Status, strings.TrimSpace(string(text)))
	}
	if err := json.NewDecoder(resp.Body).Decode(rows); err != nil {
		return fmt.Errorf("decode the response to query %s: %w", name, err)
	}
	return nil
}
