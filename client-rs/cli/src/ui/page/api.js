// Polls the queries of `api.rs`, and tracks how old their answers are.

/**
 * @typedef {number | string} Token A string if it has more than 53 bits.
 * @typedef {{now_ms: number, age_ms?: number | null}} Answer `age_ms` is null if a node cannot tell.
 * @typedef {{id: number, address: string, version: string, zone: string, state: string, leads: number}} Member
 * @typedef {Answer & {cluster: string, cluster_id: string, identity: string, prefix: string, health: string,
 *   summary: string, tolerance: string, problems: string[], nodes: Member[]}} Status
 * @typedef {{key: string, label: string | null, since_ms: number | null, holders: number, waiters: number,
 *   delays: number}} Row
 * @typedef {Answer & {total: number, matches: number, waiters: number, page: number, pages: number,
 *   rows: Row[], groups: string[], truncated: boolean}} Keys
 * @typedef {{label: string, mode: string, permits?: number}} Claim
 * @typedef {Claim & {token: Token, since_ms: number, remaining_ms: number | null, forced: boolean,
 *   value?: string, value_hex?: string, asked?: {who: string, why: string}}} Holder
 * @typedef {Claim & {key: string, token: Token, since_ms: number, ended_ms: number, reason: string,
 *   lost: boolean, who?: string, why?: string, crash?: string}} Hold
 * @typedef {Answer & {holds: Hold[], losses_since_ms: number, more: boolean}} Losses
 * @typedef {{holds: Hold[], complete_since_ms: number, losses_since_ms: number, minimum_holds: Token[],
 *   waits: ({since_ms: number} | null)[]}} Past
 * @typedef {Answer & {key: string, holders: Holder[], holders_total: number, waiters: Claim[],
 *   waiters_total: number, delays: {token: Token, delay_ms: number, remaining_ms: number | null}[],
 *   limit?: number, taken?: number, past?: Past, past_error?: string}} Key
 * @typedef {Answer & {partitions: number, unowned: number[], standbys: number,
 *   workers: {label: string, member: boolean, partitions: number[]}[]}} Group
 */

const POLL_MS = 1000;
const STALE_MS = 10_000;

/** One part of the page, which repeats one query at a time while the page is visible. */
export class Feed {
  /** Why the last query failed, if it did. */
  error = "";
  /** Whether the part shows an answer. */
  hasData = false;
  /** A time by the browser's clock that this answer is at least as new as; null if a node cannot tell. */
  currentAt = /** @type {number | null} */ (null);
  #polling = new AbortController();

  /**
   * @param {Element} element
   * @param {() => void} onChange
   */
  constructor(element, onChange) {
    this.element = element;
    this.onChange = onChange;
  }

  get isStale() {
    return this.hasData && (this.error !== "" || this.currentAt === null || Date.now() - this.currentAt > STALE_MS);
  }

  /**
   * Replaces the query.
   * @template {Answer} T
   * @param {Record<string, string | number>} query
   * @param {(answer: T) => void} show
   */
  async follow(query, show) {
    this.#polling.abort();
    const { signal } = (this.#polling = new AbortController());
    while (!signal.aborted) {
      try {
        const answer = /** @type {T} */ (await ask(query, signal));
        signal.throwIfAborted();
        show(answer);
        this.currentAt = answer.age_ms === null ? null : Date.now() - (answer.age_ms ?? 0);
        this.hasData = true;
        this.error = "";
      } catch (error) {
        if (signal.aborted) return;
        this.error = error instanceof Error ? error.message : String(error);
      }
      this.onChange();
      // A hidden page gets no animation frames.
      await new Promise((resolve) => setTimeout(() => requestAnimationFrame(resolve), POLL_MS));
    }
  }
}

/**
 * @param {Record<string, string | number>} query
 * @param {AbortSignal} signal
 * @returns {Promise<unknown>}
 */
async function ask(query, signal) {
  const response = await fetch("api", { method: "POST", body: JSON.stringify(query), signal }).catch(() => {
    throw new Error("leasehold ui does not answer. Start it again, and open the new URL.");
  });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}
