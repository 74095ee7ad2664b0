// Draws each `.chart` with uPlot, from the JSON that the server puts into its `.data` element.
(() => {
  "use strict";

  /** @typedef {"count" | "seconds"} Unit */
  /** @typedef {{ unit: Unit, times: number[], series: { label: string, values: (number | null)[] }[] }} ChartData */

  const HEIGHT = 168;
  /** The time axis spans at least this, so that the first samples do not fill it. */
  const SPAN_MS_MIN = 60_000;
  /** @type {Record<Unit, [number, string][]>} */
  const SCALES = {
    count: [[1e9, "G"], [1e6, "M"], [1e3, "k"], [1, ""]],
    seconds: [[86400, " d"], [3600, " h"], [60, " min"], [1, " s"]],
  };
  /** Steps of the value axis that are round in the unit. */
  const STEPS = {
    count: Array.from({ length: 45 }, (_, index) => [1, 2, 5][index % 3] * 10 ** Math.floor(index / 3)),
    seconds: [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21600, 43200, ...[1, 2, 7, 30, 100, 1000, 10000].map((days) => days * 86400)],
  };

  /** @type {Map<HTMLElement, { plot: uPlot, labels: string }>} */
  const drawn = new Map();

  /** @param {Unit} unit @param {number} value */
  function formatValue(unit, value) {
    const [size, suffix] = SCALES[unit].find(([size]) => value >= size) ?? SCALES[unit][3];
    return `${(value / size).toLocaleString("en-US", { maximumFractionDigits: value / size < 100 ? 1 : 0 })}${suffix}`;
  }

  /** @param {number} time */
  function formatClock(time) {
    return new Date(time).toISOString().slice(11, 19);
  }

  /** @param {HTMLElement} container @param {ChartData} data @returns {uPlot.Options} */
  function options(container, { unit, series }) {
    const style = getComputedStyle(container);
    const colour = (/** @type {string} */ name) => style.getPropertyValue(`--${name}`);
    const axis = { stroke: colour("muted"), font: `11px ${style.fontFamily}`, ticks: { show: false } };
    /** The legend shows the latest sample while the pointer is elsewhere. @type {uPlot.Series.Value} */
    const legendValue = (plot, value, line, index) => {
      const shown = index === null ? plot.data[line][plot.data[line].length - 1] : value;
      if (shown === null || shown === undefined) return "–";
      return line === 0 ? formatClock(shown) : formatValue(unit, shown);
    };
    return {
      width: container.clientWidth,
      height: HEIGHT,
      ms: 1,
      padding: [10, 24, 0, 0],
      cursor: { y: false, drag: { x: false } },
      scales: {
        x: { range: (_plot, first, last) => [Math.min(first ?? Date.now(), (last ?? Date.now()) - SPAN_MS_MIN), last ?? Date.now()] },
        y: { range: (_plot, _lowest, highest) => [0, Math.max((highest ?? 0) * 1.15, 4)] },
      },
      axes: [
        { ...axis, size: 24, space: 90, grid: { show: false }, values: (_plot, times) => times.map(formatClock) },
        { ...axis, size: 58, incrs: STEPS[unit], grid: { stroke: colour("line"), width: 1 }, values: (_plot, values) => values.map((value) => formatValue(unit, value)) },
      ],
      series: [
        { label: "UTC", value: legendValue },
        ...series.map(({ label }, index) => ({
          label,
          value: legendValue,
          width: 1.5,
          points: { show: false },
          stroke: colour(`series-${index % 5}`),
          fill: series.length === 1 ? `${colour("series-0")}1f` : undefined,
        })),
      ],
    };
  }

  const resizes = new ResizeObserver((entries) => {
    for (const { target } of entries) drawn.get(/** @type {HTMLElement} */ (target))?.plot.setSize({ width: target.clientWidth, height: HEIGHT });
  });

  /** @param {Element} chart @param {boolean} hasNewColours */
  function draw(chart, hasNewColours) {
    const container = /** @type {HTMLElement} */ (chart.querySelector(".plot"));
    /** @type {ChartData} */
    const data = JSON.parse(chart.querySelector(".data")?.textContent ?? "");
    /** @type {uPlot.AlignedData} */
    const columns = [data.times, ...data.series.map(({ values }) => values)];
    const labels = JSON.stringify(data.series.map(({ label }) => label));
    const before = drawn.get(container);
    if (before?.labels === labels && !hasNewColours) {
      before.plot.setData(columns);
      return;
    }
    before?.plot.destroy();
    drawn.set(container, { plot: new uPlot(options(container, data), columns, container), labels });
    resizes.observe(container);
  }

  const drawAll = () => document.querySelectorAll(".chart").forEach((chart) => draw(chart, true));
  drawAll();
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", drawAll);
  document.addEventListener("htmx:sseMessage", ({ target }) => {
    const chart = target instanceof Element && target.closest(".chart");
    if (chart) draw(chart, false);
  });
})();
