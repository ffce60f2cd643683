// A client for the control plane's API. The token is kept in this tab's session storage.

export class Problem extends Error {
  constructor(status, text) {
    super(text);
    this.status = status;
  }
}

export const setToken = (token) => sessionStorage.setItem("token", token);

async function request(method, path, body) {
  const headers = {};
  const token = sessionStorage.getItem("token");
  if (token) headers.Authorization = "Bearer " + token;
  if (body !== undefined) headers["Content-Type"] = "application/json";
  const response = await fetch("." + path, {
    method,
    headers,
    body: body === undefined ? undefined : typeof body === "string" ? body : JSON.stringify(body),
  });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  throw new Problem(response.status, problem.detail || problem.title || `The server returned status ${response.status}.`);
}

/** Builds a URL from path segments, which it encodes, and query parameters. Empty parameters are omitted. */
export function path(parts, query = {}) {
  const params = new URLSearchParams(Object.entries(query).filter(([, value]) => value));
  return "/" + parts.map(encodeURIComponent).join("/") + (params.size ? "?" + params : "");
}

export const get = (...args) => request("GET", path(...args)).then((response) => response.json());
export const getText = (parts) => request("GET", path(parts)).then((response) => response.text());
export const post = (parts, body = {}) => request("POST", path(parts), body).then((response) => response.json());
export const put = async (parts, body) => void (await request("PUT", path(parts), body));
export const remove = async (parts) => void (await request("DELETE", path(parts)));

/** Fetches one page of a list. Returns the items as `found`, and the cursor of the next page as `after`. */
export async function page(...args) {
  const response = await request("GET", path(...args));
  const next = /<([^>]*)>; *rel="?next/.exec(response.headers.get("Link") || "");
  return { found: await response.json(), after: next && new URL(next[1], location).searchParams.get("after") };
}

/** Fetches JSON like `get`, but preserves the source text of numbers that JavaScript cannot represent exactly. */
export async function exact(parts) {
  const text = await (await request("GET", path(parts))).text();
  return JSON.parse(text, (key, value, context) =>
    typeof value === "number" && JSON.rawJSON && context?.source !== String(value)
      ? JSON.rawJSON(context.source)
      : value,
  );
}
