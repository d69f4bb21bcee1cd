<ProductConfigDyn>
  <ProductInformation>
    <MakeAndModel>HP Color LaserJet MFP M9002</MakeAndModel>
    <SerialNumber>MADEUP0001</SerialNumber>
  </ProductInformation>
</ProductConfigDyn>
