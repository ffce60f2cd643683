// A client for the control plane's API. The token is kept in this tab's session storage.

export class Problem extends Error {
  constructor(status, text, body = {}) {
    super(text);
    this.status = status;
    this.body = body;
  }
}

// The root of the API: "/", or "/instances/<name>/" if another instance's console serves this module.
export const ROOT = new URL("..", import.meta.url).pathname;

// Without a limit, a page would keep showing its last data as current while the server hangs. The limit is longer than
// that of a forwarded request, whose error names the instance.
const READ_TIMEOUT_MS = 20_000;

export const setToken = (token) => sessionStorage.setItem("token", token);
export const hasToken = () => Boolean(sessionStorage.getItem("token"));

async function request(method, path, body, root = ROOT, extraHeaders = {}) {
  const headers = { ...extraHeaders };
  const token = sessionStorage.getItem("token");
  // A header consists of bytes, and the server expects the token in UTF-8.
  if (token) headers.Authorization = "Bearer " + String.fromCharCode(...new TextEncoder().encode(token));
  if (body !== undefined) headers["Content-Type"] = "application/json";
  const response = await fetch(root + path.slice(1), {
    method,
    headers,
    signal: method === "GET" ? AbortSignal.timeout(READ_TIMEOUT_MS) : null,
    body: body === undefined ? undefined : typeof body === "string" ? body : JSON.stringify(body),
  });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  const text = problem.detail || problem.title || `The server returned status ${response.status}.`;
  throw new Problem(response.status, text, problem);
}

// A browser resolves the segments "." and ".." even if they are percent-encoded, so the API accepts "=." and "=..".
const encodeSegment = (name) => (name === "." || name === ".." ? "=" + name : encodeURIComponent(name));

/** Builds a URL from path segments, which it encodes, and query parameters. Empty parameters are omitted. */
export function path(parts, query = {}) {
  const params = new URLSearchParams(Object.entries(query).filter(([, value]) => value));
  return "/" + parts.map(encodeSegment).join("/") + (params.size ? "?" + params : "");
}

/** Returns a function like `get` for the API under the path `root`. */
export const getFrom =
  (root) =>
  (...args) =>
    request("GET", path(...args), undefined, root).then((response) => response.json());

export const get = getFrom(ROOT);
export const getText = (parts) => request("GET", path(parts)).then((response) => response.text());
export const post = (parts, body = {}, headers = {}) =>
  request("POST", path(parts), body, ROOT, headers).then((response) => response.json());
export const put = async (parts, body) => void (await request("PUT", path(parts), body));
export const remove = async (parts) => void (await request("DELETE", path(parts)));

/** Returns a function like `page` for the API under the path `root`. */
export const pageFrom =
  (root) =>
  async (...args) => {
    const response = await request("GET", path(...args), undefined, root);
    const next = /<([^>]*)>; *rel="?next/.exec(response.headers.get("Link") || "");
    return { found: await response.json(), after: next && new URL(next[1], location).searchParams.get("after") };
  };

/** Fetches one page of a list. Returns the items as `found`, and the cursor of the next page as `after`. */
export const page = pageFrom(ROOT);

/** Fetches JSON like `get`, but preserves the source text of numbers that JavaScript cannot represent exactly. */
export async function exact(parts) {
  const text = await (await request("GET", path(parts))).text();
  return JSON.parse(text, (key, value, context) =>
    typeof value === "number" && JSON.rawJSON && context?.source !== String(value)
      ? JSON.rawJSON(context.source)
      : value,
  );
}
