// The state of the page, and the requests that keep it current.

const pollMillis = 2000;
// A node waits up to 3 s for the other nodes before it responds, so give up after twice that time.
const requestTimeoutMillis = 6000;
// An audit replay times out on the node after 60 s. Wait longer than that, so that the page can
// show the node's error message.
const replayTimeoutMillis = 65000;
// A status expires after this time even if no request has failed, for example after the computer slept.
const expiryMillis = 10000;
const historyMillis = 10 * 60 * 1000;

export const state = {
  view: 'overview',
  params: {}, // the parameters in the URL fragment
  overview: null, // the latest status of the cluster
  receivedAt: 0,
  error: '', // why the latest status request failed
  history: new Map(), // chart samples by mirror
  results: new Map(), // {url, data, error} by endpoint, for the current view
  expanded: new Set(), // keys of the expanded rows and command lists
  hover: null, // the time under the pointer in a chart
};

// redraw asks app.js to render the page again.
export const redraw = () => dispatchEvent(new Event('redraw'));

// isStale reports whether the displayed status is outdated: the latest request for it failed, or
// the latest response is older than expiryMillis.
export const isStale = () => state.error !== '' || (state.overview !== null && Date.now() - state.receivedAt > expiryMillis);

const query = params => new URLSearchParams(Object.entries(params).filter(([, value]) => value != null && value !== '')).toString();

export const link = (view, params = {}) => `#/${view}?${query(params)}`.replace(/\?$/, '');

// setParams changes parameters of the current view.
export const setParams = params => location.replace(link(state.view, {...state.params, ...params}));

export function toggle(key) {
  if (!state.expanded.delete(key)) state.expanded.add(key);
  redraw();
}

async function get(url, timeoutMillis, ...signals) {
  let response;
  try {
    // fetch rejects a URL that contains user:password, so build the base URL from the page's origin
    // and path only.
    response = await fetch(new URL('api/' + url, location.origin + location.pathname),
      {signal: AbortSignal.any([AbortSignal.timeout(timeoutMillis), ...signals])});
  } catch (err) {
    throw new Error(err.name === 'TimeoutError' ? `no response within ${timeoutMillis / 1000} s` : 'the connection failed');
  }
  if (!response.ok) throw new Error((await response.text()).trim() || `HTTP status ${response.status}`);
  return response.json();
}

// load returns {data, error} for an endpoint, and requests the data if it is missing or old. While
// a request is in flight, the previous result remains, marked as superseded if its parameters
// differ. With once, the data is not refreshed.
export function load(endpoint, params = {}, {once = false} = {}) {
  const url = `${endpoint}?${query(params)}`;
  const last = state.results.get(endpoint) ?? {};
  if (last.url === url && (last.pending || once || Date.now() - last.at < pollMillis)) return last;
  last.request?.abort();
  const result = {...last, url, request: new AbortController(), pending: true, superseded: last.url !== url};
  if (Date.now() - last.at > expiryMillis && !once) result.data = null;
  state.results.set(endpoint, result);
  const response = get(url, once ? replayTimeoutMillis : requestTimeoutMillis, result.request.signal);
  response.then(data => ({data, error: ''}), err => ({data: null, error: err.message})).then(outcome => {
    Object.assign(result, outcome, {pending: false, superseded: false, at: Date.now()});
    redraw();
  });
  return result;
}

// clearResults forgets all results and cancels their requests.
export function clearResults() {
  for (const result of state.results.values()) result.request.abort();
  state.results.clear();
}

// pollStatus refreshes the status for as long as the page is open.
export async function pollStatus() {
  try {
    state.overview = await get('console/overview', requestTimeoutMillis);
    state.receivedAt = Date.now();
    state.error = '';
    recordSamples(state.overview);
  } catch (err) {
    state.error = err.message;
  }
  setTimeout(pollStatus, pollMillis);
  redraw();
}

function recordSamples({mirrors, timeMs}) {
  state.history = new Map(mirrors.map(m => {
    const samples = (state.history.get(m.name) ?? []).filter(s => s.timeMs > timeMs - historyMillis && s.timeMs < timeMs);
    const last = samples.at(-1);
    const continuous = last !== undefined && timeMs - last.timeMs < expiryMillis;
    // The count of mirrored bytes drops when a partition changes its leader. The throughput of such
    // an interval is unknown.
    const throughput = continuous && last.bytes >= 0 && m.bytes >= last.bytes ? (m.bytes - last.bytes) * 1000 / (timeMs - last.timeMs) : -1;
    return [m.name, [...samples, {timeMs, continuous, throughput, bytes: m.bytes, lag: m.lag, rpoMs: m.rpoMs}]];
  }));
}
