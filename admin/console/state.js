// The state of the page, and the requests that keep it current.

const pollMillis = 2000;
// A node waits up to 3 s for the other nodes before it responds, so give up after twice that time.
const requestTimeoutMillis = 6000;
// An audit replay times out on the node after 60 s. Wait longer than that, so that the page can
// show the node's error message.
const replayTimeoutMillis = 65000;
// A status expires after this time even if no request has failed, for example after the computer slept.
const expiryMillis = 10000;

export const state = {
  view: 'overview',
  params: {}, // the parameters in the URL fragment
  overview: null, // the latest status of the cluster
  receivedAt: 0,
  error: '', // why the latest status request failed
  results: new Map(), // {url, data, error} by key, for the current view
  expanded: new Set(), // keys of the expanded rows and command lists
  hover: null, // {mirror, timeMs} under the pointer in a chart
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
// differ. With once, the data is not refreshed. A view that needs several results of one endpoint gives each a key.
export function load(endpoint, params = {}, {once = false, key = endpoint} = {}) {
  const url = `${endpoint}?${query(params)}`;
  const last = state.results.get(key) ?? {};
  if (last.url === url && (last.pending || once || Date.now() - last.at < pollMillis)) return last;
  last.request?.abort();
  const result = {...last, url, request: new AbortController(), pending: true, superseded: last.url !== url};
  if (Date.now() - last.at > expiryMillis && !once) result.data = null;
  state.results.set(key, result);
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

export const ranges = {'10m': '10 min', '1h': '1 h', '6h': '6 h', '24h': '24 h'};

// chartRange returns how far back the charts reach, or '' in a view that has none.
export const chartRange = () => (state.view !== 'overview' ? '' : Object.hasOwn(ranges, state.params.range) ? state.params.range : '1h');

let poll = null;

// pollStatus refreshes the status for as long as the page is open. A later call takes over if the charts need another range.
export async function pollStatus() {
  if (poll?.range === chartRange()) return;
  const mine = poll = {range: chartRange()};
  while (poll === mine) {
    const outcome = await get(`console/overview?${query(mine)}`, requestTimeoutMillis)
      .then(overview => ({overview, receivedAt: Date.now(), error: ''}), err => ({error: err.message}));
    if (poll !== mine) return;
    Object.assign(state, outcome);
    redraw();
    await new Promise(resolve => setTimeout(resolve, pollMillis));
  }
}
