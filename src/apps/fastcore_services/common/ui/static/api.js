// Requests to this control plane. The token, where one is needed, stays in this tab.

export class Problem extends Error {
  constructor(status, text) {
    super(text);
    this.status = status;
  }
}

export const remember = (token) => sessionStorage.setItem("token", token);

async function ask(method, path, sent) {
  const headers = {};
  const token = sessionStorage.getItem("token");
  if (token) headers.Authorization = "Bearer " + token;
  if (sent !== undefined) headers["Content-Type"] = "application/json";
  const answer = await fetch(path, {
    method,
    headers,
    body: sent === undefined ? undefined : typeof sent === "string" ? sent : JSON.stringify(sent),
  });
  if (answer.ok) return answer;
  const problem = await answer.json().catch(() => ({}));
  throw new Problem(answer.status, problem.detail || problem.title || `The server answered ${answer.status}.`);
}

/** parts are encoded, `query` members without a value left out. */
export function path(parts, query = {}) {
  const asked = new URLSearchParams(Object.entries(query).filter(([, value]) => value));
  return "/" + parts.map(encodeURIComponent).join("/") + (asked.size ? "?" + asked : "");
}

export const get = (...asked) => ask("GET", path(...asked)).then((answer) => answer.json());
export const post = (parts, sent = {}) => ask("POST", path(parts), sent).then((answer) => answer.json());
export const put = async (parts, sent) => void (await ask("PUT", path(parts), sent));
export const remove = async (parts) => void (await ask("DELETE", path(parts)));

/** A page of a list, and the mark behind which the next one starts. */
export async function page(...asked) {
  const answer = await ask("GET", path(...asked));
  const next = /<([^>]*)>; *rel="?next/.exec(answer.headers.get("Link") || "");
  return { found: await answer.json(), after: next && new URL(next[1], location).searchParams.get("after") };
}

/** As `get`, for what has a job's own numbers in it: one that JavaScript cannot hold is shown as it was sent. */
export async function exact(parts) {
  const text = await (await ask("GET", path(parts))).text();
  return JSON.parse(text, (key, value, context) =>
    typeof value === "number" && JSON.rawJSON && context?.source !== String(value)
      ? JSON.rawJSON(context.source)
      : value,
  );
}
