<ProductUsageDyn>
  <PrinterSubunit>
    <TotalImpressions>10000</TotalImpressions>
    <MonochromeImpressions>7000</MonochromeImpressions>
    <ColorImpressions>3000</ColorImpressions>
  </PrinterSubunit>
</ProductUsageDyn>
