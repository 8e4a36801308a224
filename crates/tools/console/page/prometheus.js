// One reading of /metrics. A metric that the member does not have is NaN.

const SAMPLE = /^([a-zA-Z_:][\w:]*)(\{.*\})? (\S+)$/gm;

export class Metrics {
  #series = new Map();

  /** `time` is the member's clock in seconds; `readAt` is ours, which never jumps. */
  constructor({ page, time }) {
    this.time = time;
    this.readAt = performance.now() / 1000;
    for (const [, name, labels = "", value] of page.matchAll(SAMPLE)) {
      if (!this.#series.has(name)) this.#series.set(name, []);
      this.#series.get(name).push({ labels, value: Number(value) });
    }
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

  /** Returns the mean of what a histogram has measured since an earlier reading. */
  mean(earlier, name) {
    return this.rate(earlier, `${name}_sum`) / this.rate(earlier, `${name}_count`);
  }
}
