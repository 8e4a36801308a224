// One reading of /metrics. A metric that the member does not have is NaN.

const SAMPLE = /^([a-zA-Z_:][\w:]*)(\{.*\})? (\S+)$/gm;

export class Metrics {
  #series = new Map();

  /**
   * `time` is the member's clock in seconds. `readAt` is in seconds too, and is used only for the
   * interval between two readings; by default it is our clock, which never jumps.
   */
  constructor({ page, time, readAt = performance.now() / 1000 }) {
    this.time = time;
    this.readAt = readAt;
    for (const [, name, labels = "", value] of page.matchAll(SAMPLE)) {
      if (!this.#series.has(name)) this.#series.set(name, []);
      this.#series.get(name).push({ labels, value: Number(value) });
    }
  }

  /** Whether these are the metrics of a member, rather than of a proxy or an error page. */
  get hasMember() {
    return this.#series.has("etcd_server_has_leader");
  }

  /** Returns the sum of the series of a metric whose labels contain `wanted`. */
  value(name, wanted = "") {
    const found = (this.#series.get(name) ?? []).filter(({ labels }) => labels.includes(wanted));
    return found.length ? found.reduce((sum, { value }) => sum + value, 0) : NaN;
  }

  /** Returns by how much a counter grew each second; NaN across a restart. */
  rate(earlier, name, wanted) {
    const growth = this.value(name, wanted) - earlier.value(name, wanted);
    return growth >= 0 ? growth / (this.readAt - earlier.readAt) : NaN;
  }

  /**
   * Returns a quantile of what a histogram has measured since an earlier reading, in the series
   * whose labels match `wanted`. Interpolates within a bucket, as Prometheus does. NaN if nothing
   * was measured, and across a restart.
   */
  quantile(earlier, name, share, wanted = /^/) {
    const before = earlier.#buckets(name, wanted);
    const buckets = [...this.#buckets(name, wanted)]
      .map(([bound, count]) => ({ bound, count: count - (before.get(bound) ?? 0) }))
      .sort((a, b) => a.bound - b.bound);
    const total = buckets.at(-1)?.count;
    if (!(total > 0) || buckets.some(({ count }) => count < 0)) return NaN;
    const at = buckets.findIndex(({ count }) => count >= share * total);
    const [low, high] = [buckets[at - 1] ?? { bound: 0, count: 0 }, buckets[at]];
    if (high.bound === Infinity) return low.bound;
    const part = (share * total - low.count) / (high.count - low.count);
    return low.bound + part * (high.bound - low.bound);
  }

  /** Returns the samples in the text format, without the hundreds of unused gRPC counters. */
  samplesText() {
    const lines = [...this.#series].flatMap(([name, series]) =>
      series
        .filter(({ value }) => value !== 0 || !name.startsWith("grpc_"))
        .map(({ labels, value }) => `${name}${labels} ${value}`),
    );
    return lines.join("\n");
  }

  /** Returns the cumulative counts of a histogram by upper bound. */
  #buckets(name, wanted) {
    const counts = new Map();
    for (const { labels, value } of this.#series.get(`${name}_bucket`) ?? []) {
      const [, text] = labels.match(/\ble="([^"]+)"/) ?? [];
      if (!text || !wanted.test(labels)) continue;
      const bound = text === "+Inf" ? Infinity : Number(text);
      counts.set(bound, (counts.get(bound) ?? 0) + value);
    }
    return counts;
  }
}
