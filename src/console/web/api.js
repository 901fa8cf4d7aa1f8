// The calls of the console's API, and the token of the login.

const TOKEN = "roost.token";
/** A node that hangs must not look healthy. Reads time out after 3 s on the node. */
const READ_WAIT_MS = 6000;

/** How far the node's clock is ahead of the browser's. */
let clockOffsetMs = 0;

export class Refusal extends Error {
  /** @param {number} status 0 if the node did not answer. @param {string} reason */
  constructor(status, reason) {
    super(reason);
    this.status = status;
  }
}

/** The time on the node's clock, from which all ages are counted. */
export function now() {
  return Date.now() + clockOffsetMs;
}

/** @param {string} name @param {object} body @param {number} [waitMs] */
async function call(name, body, waitMs) {
  const token = localStorage.getItem(TOKEN);
  const headers = { "Roost-Console": "1", ...(token ? { Authorization: `Bearer ${token}` } : {}) };
  const signal = waitMs ? AbortSignal.timeout(waitMs) : null;
  let response, answer;
  try {
    response = await fetch(`api/${name}`, { method: "POST", headers, body: JSON.stringify(body), signal });
    answer = await response.json();
  } catch {
    throw new Refusal(0, "this node does not answer");
  }
  // The header has whole seconds.
  const offset = Date.parse(response.headers.get("Date") ?? "") - Date.now();
  clockOffsetMs = Math.abs(offset) > 3000 ? offset : 0;
  if (response.status === 401 && token === localStorage.getItem(TOKEN)) logOut();
  if (!response.ok) throw new Refusal(response.status, answer.error);
  return answer;
}

/** @returns {Promise<Visitor>} */
export function visitor() {
  return call("visitor", {}, READ_WAIT_MS);
}

/** @param {{operator: string, password: string} | {secret: string}} login */
export async function logIn(login) {
  localStorage.setItem(TOKEN, (await call("login", login)).token);
}

export function isLoggedIn() {
  return localStorage.getItem(TOKEN) !== null;
}

export function logOut() {
  localStorage.removeItem(TOKEN);
}

/** @param {Command} command @returns {Promise<Outcome>} */
export function ask(command) {
  return call("run", request(command), READ_WAIT_MS);
}

/** @param {Command} command @returns {Promise<Outcome>} */
export function execute(command) {
  return call("run", request(command));
}

/** @param {Command} command */
function request(command) {
  return { verb: command.verb, options: Object.fromEntries(options(command)), arguments: words(command) };
}

/** Leaves out options without a value. A switch has `null`. @param {Command} command */
function options(command) {
  const given = Object.entries(command.options ?? {}).filter(([, value]) => value || value === 0);
  return given.map(([name, value]) => /** @type {const} */ ([name, value === true ? null : String(value)]));
}

/** @param {Command} command */
function words(command) {
  return (command.arguments ?? []).map(String);
}

/** Returns the line that does the same in a shell. @param {Command} command */
export function shellLine(command) {
  const named = options(command).map(([name, value]) => (value === null ? `--${name}` : `--${name}=${quoted(value)}`));
  const plain = words(command).map(quoted);
  const rest = words(command).some((word) => word.startsWith("-")) ? [...named, "--", ...plain] : [...plain, ...named];
  return ["roostctl", command.verb, ...rest].join(" ");
}

/** @param {string} word */
function quoted(word) {
  if (/^[\w@%+=:,./-]+$/.test(word)) return word;
  if (!/[\p{Cc}\p{Cf}]/u.test(word)) return `'${word.replaceAll("'", "'\\''")}'`;
  // A pasted control character would act on the terminal, even between quotes.
  /** @param {string} letter */
  const escaped = (letter) => `\\U${(letter.codePointAt(0) ?? 0).toString(16).padStart(8, "0")}`;
  return `$'${word.replaceAll(/[\p{Cc}\p{Cf}'\\]/gu, escaped)}'`;
}
